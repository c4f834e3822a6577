# One node on an existing machine. Pure: `operate` installs, replaces and removes it, so `-target` on a region reaches nothing.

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
