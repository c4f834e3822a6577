# One node on an existing machine. `operate` installs and replaces it.

module "config" {
  source = "../../../node-config"

  name      = var.name
  node      = var.node
  region    = var.region
  addresses = var.host
  ports     = var.ports
  listeners = var.listeners
  acme      = var.settings.acme
  config    = var.settings.config
}

locals {
  machine = { name = var.name, ssh = { host = var.host.host, port = var.host.port, user = var.host.user, host_key = var.host.host_key, key_file = var.settings.key_file } }
  wanted = {
    generation    = var.node.birth.generation
    release       = var.settings.release
    mesh_key_file = var.settings.mesh_key_file
    seeds         = var.seeds
    config        = module.config.config
  }
}

resource "terraform_data" "generation" {
  input = var.node.birth.generation
}

# Stands for the node in plans: it is replaced when the node is.
resource "terraform_data" "machine" {
  lifecycle {
    replace_triggered_by = [terraform_data.generation]
    # Before 0.5.0 these held the SSH address.
    ignore_changes = [input, triggers_replace]
  }
}
