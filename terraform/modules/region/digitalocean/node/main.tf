# One machine, and what is kept of it when it is replaced: its identity. Its address is new with every machine, because packets never leave from a reserved one: the
# other nodes let it in at the end of the apply.

# It never changes, so the machine may refer to it.
resource "terraform_data" "seed" {
  # Stays null in a state from before `cloud-order`.
  input = "checked"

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

# A change of this replaces the machine. The first-boot data cannot, because it also has the SSH keys.
resource "terraform_data" "first_boot" {
  input = module.boot.identity
}

resource "digitalocean_droplet" "machine" {
  name              = var.node.fqdn # Reverse DNS says it.
  size              = var.settings.size
  image             = coalesce(var.settings.image, var.offer.image)
  region            = var.region.location
  ipv6              = true
  user_data         = module.boot.user_data
  ssh_keys          = var.settings.ssh_keys
  tags              = [var.tag]
  graceful_shutdown = true

  # A new default or SSH key applies only to a new machine. A change of the type or image replaces it through `first_boot`.
  lifecycle {
    ignore_changes       = [size, image, user_data, ssh_keys]
    replace_triggered_by = [terraform_data.first_boot]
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
    interpreter = module.commands.install
    command     = module.commands.ssh.node
    environment = { CAUSEWAY_NONCE = local.nonce }
  }

  provisioner "local-exec" {
    when        = destroy
    interpreter = self.output.interpreter
    command     = self.output.command
  }
}
