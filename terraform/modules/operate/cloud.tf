# Lets a node leave before Terraform deletes its cloud machine. It lives as long as the node's name, whatever becomes of its machines, so it
# goes only when nobody follows, and before the firewalls do.

locals {
  in_cloud = { for name, ssh in coalesce(var.ssh, {}) : name => ssh if !ssh.is_existing }

  # A machine that answers on one of these ports is not gone. The state omits the defaults.
  ports = { for name, ssh in local.in_cloud : name => try(join(",", [for section in ["derp", "mesh"] : regex("[0-9]+$", jsondecode(ssh.node).config[section].listen)]), "443,7443") }
}

resource "terraform_data" "place" {
  for_each = local.in_cloud
  input = merge({
    interpreter = [var.cli.path, "machine", "remove", "--machine"]
    command     = each.value.machine
  }, local.ports[each.key] == "443,7443" ? {} : { ports = local.ports[each.key] })

  # Earlier releases also gave other nodes a place, and those nodes must stay.
  provisioner "local-exec" {
    when        = destroy
    interpreter = can(jsondecode(self.output.command).ssh.host_key.kept_in) ? self.output.interpreter : ["true"]
    command     = self.output.command
    environment = { CAUSEWAY_NODE_PORTS = try(self.output.ports, "") }
    quiet       = true
  }
}
