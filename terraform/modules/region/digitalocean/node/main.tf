# One machine, and what is kept of it when it is replaced: its identity. Its address is new with every machine, because packets never leave from a reserved one: the
# other nodes let it in at the end of the apply.

# It never changes, so the machine may refer to it.
resource "terraform_data" "seed" {
  # Stays null in a state from before `cloud-order`, and "checked" in one from before `cloud-tags`.
  input = "tagged"

  lifecycle {
    ignore_changes = [input]
  }
}

module "boot" {
  source = "../../../node-boot"

  name    = var.name
  node    = var.node
  births  = var.births
  machine = { type = var.settings.size, image = var.settings.image, former_image = "debian-12-x64" }
  nonce   = local.nonce
}

data "digitalocean_droplets" "tagged" {
  filter {
    key    = "tags"
    values = [module.tags.node_tag]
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
  declared   = { identity = module.boot.identity, user_data = module.boot.user_data, account_keys = var.settings.ssh_keys }
  found      = flatten(data.digitalocean_droplets.tagged.droplets[*].tags)
  created    = { user_data = digitalocean_droplet.machine.user_data, account_keys = digitalocean_droplet.machine.ssh_keys }
}

# The machine's own provisioner can read its addresses only through `self`.
module "first_commands" {
  source = "../../../cloud-node"

  fleet     = var.fleet
  name      = var.name
  node      = var.node
  region    = var.region
  addresses = { ipv4 = "@IPV4@", ipv6 = "@IPV6@" }
  config    = var.settings.config
  operator  = var.operator
  cli       = var.cli
}

resource "digitalocean_droplet" "machine" {
  name              = var.node.fqdn # Reverse DNS says it.
  size              = var.settings.size
  image             = coalesce(var.settings.image, var.offer.image)
  region            = "${var.region.location}${module.tags.replace}"
  ipv6              = true
  user_data         = module.boot.user_data
  ssh_keys          = var.settings.ssh_keys
  tags              = concat([var.tag, module.tags.node_tag], module.tags.tags)
  graceful_shutdown = true

  # A new default or SSH key replaces no machine. `module.tags` decides which changes do.
  lifecycle {
    ignore_changes = [image, user_data, ssh_keys]
  }

  # Here, so that a failed first boot taints the machine, and the next apply replaces it with the current SSH keys.
  provisioner "local-exec" {
    interpreter = [for argument in module.first_commands.install : replace(argument, "@IPV4@", self.ipv4_address)]
    command     = replace(replace(module.first_commands.ssh.node, "@IPV4@", self.ipv4_address), "@IPV6@", lower(self.ipv6_address))
    environment = { CAUSEWAY_NONCE = local.nonce }
  }
}

locals {
  nonce = sha256("${terraform_data.seed.id}/${var.node.birth.generation}")

  ipv4 = lower(digitalocean_droplet.machine.ipv4_address)
  ipv6 = lower(digitalocean_droplet.machine.ipv6_address)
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

module "order" {
  source = "../../../cloud-order"

  name            = var.name
  machine_id      = digitalocean_droplet.machine.id
  arch            = "amd64"
  release         = var.operator.release
  problems        = var.offer.problems
  predates_checks = terraform_data.seed.input == null
}

# The place of the node in its fleet: before its machine is made anew, it makes room, when its turn has come.
resource "terraform_data" "member" {
  triggers_replace = [digitalocean_droplet.machine.id]
  input            = module.commands.leave

  provisioner "local-exec" {
    when        = destroy
    interpreter = self.output.interpreter
    command     = self.output.command
  }
}
