# One node on a machine that is there already. It depends on variables only, so replacing several machines waits for nobody but the fleet.

module "config" {
  source = "../../../node-config"

  name      = var.name
  node      = var.node
  region    = var.region
  addresses = var.host
  ports     = var.ports
  listeners = var.listeners
  config    = var.settings.config
}

locals {
  # A machine that answers on one of these is not gone. The state omits the defaults.
  ports = "${var.ports.https},${var.ports.internal}"

  machine = { name = var.name, ssh = { host = var.host.host, port = var.host.port, user = var.host.user, host_key = var.host.host_key, key_file = var.settings.key_file } }
  wanted = {
    generation    = var.node.birth.generation
    release       = var.settings.release
    mesh_key_file = var.settings.mesh_key_file
    seeds         = var.seeds
    config        = module.config.config
  }
}

# The node from its birth to its end. Before it is made anew, it makes room: whoever has a turn before it is waited for.
resource "terraform_data" "machine" {
  input            = merge({ cli = var.cli.path, machine = jsonencode(local.machine) }, local.ports == "443,7443" ? {} : { ports = local.ports })
  triggers_replace = [var.name, var.host.host, var.host.port, var.node.birth.generation]

  provisioner "local-exec" {
    interpreter = [var.cli.path, "machine", "install", "--machine", jsonencode(local.machine), "--node"]
    command     = jsonencode(local.wanted)
  }

  provisioner "local-exec" {
    when        = destroy
    interpreter = [self.output.cli, "machine", "remove", "--successor", "--machine"]
    command     = self.output.machine
    environment = { CAUSEWAY_NODE_PORTS = try(self.output.ports, "") }
  }
}
