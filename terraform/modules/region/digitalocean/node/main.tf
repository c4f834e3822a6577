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

  name       = var.name
  node       = var.node
  births     = var.births
  machine    = { type = var.settings.size, image = var.settings.image, former_image = "debian-12-x64" }
  nonce      = local.nonce
  first_keys = terraform_data.first_keys.input
}

# Keeps a change of the SSH keys out of the first-boot data, which would replace the machine. It must never change by itself: Terraform
# creates no machine until all that machines refer to has changed, and changes that only after destroying them all.
resource "terraform_data" "first_keys" {
  input = { identity = module.boot.identity, ssh_keys = module.boot.ssh_keys }

  lifecycle {
    ignore_changes = [input]
  }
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

  # A new default or account key applies only to a new machine. A change of the settings replaces it through its first-boot data.
  lifecycle {
    ignore_changes = [image, ssh_keys]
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
