# One machine, and what is kept of it when it is replaced: its identity, and a network interface with its addresses. The machine refers to variables and to
# what never changes. Anything else would make several replacements in one apply wait for each other for ever.

# It never changes, so the machine may refer to it.
resource "terraform_data" "seed" {
  # Stays null in a state from before `cloud-order`, and "checked" in one from before `cloud-tags`.
  input = "tagged"

  lifecycle {
    ignore_changes = [input]
  }
}

resource "aws_network_interface" "kept" {
  region             = var.region.location
  subnet_id          = var.subnet_id
  security_groups    = [var.security_group_id]
  ipv6_address_count = 1
  tags               = { Name = "${var.fleet.name}-${var.name}" }
}

resource "aws_eip" "kept" {
  region            = var.region.location
  domain            = "vpc"
  network_interface = aws_network_interface.kept.id
  tags              = { Name = "${var.fleet.name}-${var.name}" }
}

locals {
  nonce = sha256("${terraform_data.seed.id}/${var.node.birth.generation}")

  # The machine itself sees a private address, so it is told.
  ipv4 = lower(aws_eip.kept.public_ip)
  ipv6 = lower(one(aws_network_interface.kept.ipv6_addresses))
}

module "boot" {
  source = "../../../node-boot"

  name    = var.name
  node    = var.node
  births  = var.births
  machine = { type = var.settings.instance_type, image = var.settings.image, arch = var.settings.arch }
  nonce   = local.nonce
}

module "commands" {
  source = "../../../cloud-node"

  fleet     = var.fleet
  name      = var.name
  node      = var.node
  region    = var.region
  addresses = { ipv4 = local.ipv4, ipv6 = local.ipv6 }
  config    = var.settings.config
  operator  = var.operator
  cli       = var.cli
}

# This data source returns no tags, so they share one value, and a filter compares it. A machine without a key pair stays current when one is added.
data "aws_instances" "tagged" {
  for_each = { any = ["*"], current = [module.tags.tags[0], join(" ", module.tags.tags)] }

  region               = var.region.location
  instance_state_names = ["pending", "running", "stopping", "stopped"]

  filter {
    name   = "tag:${module.tags.node_tag}"
    values = each.value
  }
}

# The machine depends on it, so it must be in the machine's own module and never change.
resource "terraform_data" "first_plan" {
  input = plantimestamp()

  lifecycle {
    ignore_changes = [input]
  }
}

module "tags" {
  source = "../../../cloud-tags"

  name       = var.name
  seed       = terraform_data.seed
  first_plan = terraform_data.first_plan.input
  declared   = { identity = module.boot.identity, user_data = module.boot.user_data, account_keys = compact([var.settings.key_name]) }
  found      = length(data.aws_instances.tagged["current"].ids) > 0 ? module.tags.tags : [for id in data.aws_instances.tagged["any"].ids : "causeway-boot-outdated"]
  created    = { user_data = aws_instance.machine.user_data, account_keys = [aws_instance.machine.key_name] }
}

resource "aws_instance" "machine" {
  region                      = var.region.location
  instance_type               = var.settings.instance_type
  ami                         = coalesce(var.settings.image, var.offer.image)
  key_name                    = var.settings.key_name
  user_data                   = module.boot.user_data
  user_data_replace_on_change = true
  tags                        = { Name = "${var.fleet.name}-${var.name}", (module.tags.node_tag) = join(" ", module.tags.tags) }

  primary_network_interface {
    network_interface_id = "${aws_network_interface.kept.id}${module.tags.replace}"
  }

  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  root_block_device {
    encrypted = true
  }

  # A new default or SSH key replaces no machine. `module.tags` decides which changes do.
  lifecycle {
    ignore_changes = [ami, user_data, key_name]
  }

  # Here, for any resource after it would wait until all machines are there, and these wait for this one to serve.
  provisioner "local-exec" {
    interpreter = module.commands.install
    command     = module.commands.ssh.node
    environment = { CAUSEWAY_NONCE = local.nonce }
  }
}

module "order" {
  source = "../../../cloud-order"

  name            = var.name
  machine_id      = aws_instance.machine.id
  arch            = var.settings.arch
  release         = var.operator.release
  problems        = var.offer.problems
  predates_checks = terraform_data.seed.input == null
}

# The place of the node in its fleet: before its machine is made anew, it makes room, when its turn has come.
resource "terraform_data" "member" {
  triggers_replace = [aws_instance.machine.id]
  input            = module.commands.leave

  provisioner "local-exec" {
    when        = destroy
    interpreter = self.output.interpreter
    command     = self.output.command
  }
}
