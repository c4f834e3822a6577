# One machine, and what is kept of it when it is replaced: its identity and its addresses. The machine refers to variables and to what never changes. Anything
# else would make several replacements in one apply wait for each other for ever.

locals {
  nonce = sha256("${terraform_data.seed.id}/${var.node.birth.generation}")

  ipv4 = lower(hcloud_primary_ip.v4.ip_address)
  ipv6 = cidrhost(hcloud_primary_ip.v6.ip_network, 1)
}

# It never changes, so the machine may refer to it.
resource "terraform_data" "seed" {
  # Stays null in a state from before `cloud-order`, and "checked" in one from before `cloud-tags`.
  input = "tagged"

  lifecycle {
    ignore_changes = [input]
  }
}

# They live as long as the name, so labels that may change are not on them.
resource "hcloud_primary_ip" "v4" {
  name        = "${var.fleet.name}-${var.name}-v4"
  type        = "ipv4"
  location    = var.region.location
  auto_delete = false
}

resource "hcloud_primary_ip" "v6" {
  name        = "${var.fleet.name}-${var.name}-v6"
  type        = "ipv6"
  location    = var.region.location
  auto_delete = false
}

resource "hcloud_rdns" "v4" {
  primary_ip_id = hcloud_primary_ip.v4.id
  ip_address    = local.ipv4
  dns_ptr       = var.node.fqdn
}

resource "hcloud_rdns" "v6" {
  primary_ip_id = hcloud_primary_ip.v6.id
  ip_address    = local.ipv6
  dns_ptr       = var.node.fqdn
}

module "boot" {
  source = "../../../node-boot"

  name   = var.name
  node   = var.node
  births = var.births
  machine = {
    type         = var.settings.server_type
    image        = var.settings.image
    arch         = var.settings.arch
    former_type  = var.region.location == "ash" ? "cpx11" : "cx23"
    former_image = "debian-12"
  }
  nonce = local.nonce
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

data "hcloud_servers" "tagged" {
  with_selector = "${module.tags.node_tag}=true"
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
  declared   = { identity = module.boot.identity, user_data = module.boot.user_data, account_keys = var.settings.ssh_keys }
  found      = flatten([for server in data.hcloud_servers.tagged.servers : keys(server.labels)])
  created    = { user_data = hcloud_server.machine.user_data, account_keys = hcloud_server.machine.ssh_keys }
}

resource "hcloud_server" "machine" {
  name                     = "${var.fleet.name}-${var.name}"
  server_type              = coalesce(var.settings.server_type, var.offer.type)
  image                    = coalesce(var.settings.image, var.offer.image)
  location                 = "${var.region.location}${module.tags.replace}"
  user_data                = module.boot.user_data
  ssh_keys                 = var.settings.ssh_keys
  labels                   = merge(var.labels, { for tag in concat([module.tags.node_tag], module.tags.tags) : tag => "true" })
  placement_group_id       = var.placement_group_id
  shutdown_before_deletion = true

  public_net {
    ipv4 = hcloud_primary_ip.v4.id
    ipv6 = hcloud_primary_ip.v6.id
  }

  # A new default or SSH key replaces no machine. `module.tags` decides which changes do.
  lifecycle {
    ignore_changes = [server_type, image, user_data, ssh_keys]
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
  machine_id      = hcloud_server.machine.id
  arch            = var.settings.arch
  release         = var.operator.release
  problems        = var.offer.problems
  predates_checks = terraform_data.seed.input == null
}

# The place of the node in its fleet: before its machine is made anew, it makes room, when its turn has come.
resource "terraform_data" "member" {
  triggers_replace = [hcloud_server.machine.id]
  input            = module.commands.leave

  provisioner "local-exec" {
    when        = destroy
    interpreter = self.output.interpreter
    command     = self.output.command
  }
}
