# Forms the fleet, keeps it as declared, and waits until it is healthy. `machines.tf` does that over SSH, and `local.tf` for
# processes on this machine.

locals {
  is_local    = var.ssh == null
  ssh         = local.is_local ? {} : var.ssh
  status_file = "${var.state_dir}/status.json"

  # A machine that answers on one of these ports is not gone. The state omits the defaults.
  ports = { for name, ssh in local.ssh : name => try(join(",", [for section in ["derp", "mesh"] : regex("[0-9]+$", jsondecode(ssh.node).config[section].listen)]), "443,7443") }

  # The nodes know regions by number.
  region_ids = { for machine in var.machines : machine.region => machine.derp_region_id... }

  # What is left out has the fleet's default, which only the fleet knows; so it must not be there as null.
  derp_map = var.derp_map == null ? null : jsonencode({
    for field, value in merge(var.derp_map, {
      single_region = var.derp_map.single_region == null ? null : { for field, value in var.derp_map.single_region : field => value if value != null }
      regions = {
        for key, region in var.derp_map.regions : try(local.region_ids[key][0], key) => {
          for field, value in merge(region, {
            balancer = region.balancer == null ? null : { for field, value in region.balancer : field => value if value != null }
          }) : field => value if value != null
        }
      }
    }) : field => value if value != null
  })
}

# Lets a node leave before Terraform deletes its cloud machine or local process. It lives as long as the node's name, whatever becomes of its
# machines, so it goes only when nobody follows, and before the firewalls do. `machine apply` itself removes the nodes of existing servers.
resource "terraform_data" "place" {
  for_each = { for name, machine in var.machines : name => machine if !try(local.ssh[name].is_existing, false) }
  input = merge({
    interpreter = concat([var.cli.path], local.is_local ? ["local", "leave", "--state-dir", var.state_dir, "--node"] : ["machine", "remove", "--machine"])
    command     = local.is_local ? each.key : var.ssh[each.key].machine
  }, lookup(local.ports, each.key, "443,7443") == "443,7443" ? {} : { ports = local.ports[each.key] })

  # Before 0.6.0, a node on an existing server had a place too. Its host key is a string, and it must stay.
  provisioner "local-exec" {
    when        = destroy
    interpreter = can(trimspace(jsondecode(self.output.command).ssh.host_key)) ? ["printf", "This step of earlier releases does nothing now.%.0s\n"] : self.output.interpreter
    command     = self.output.command
    environment = { CAUSEWAY_NODE_PORTS = try(self.output.ports, "") }
  }
}

# Outputs appear only after a successful apply, which needs certificates, which need these records.
resource "terraform_data" "external_dns" {
  count            = length(var.external_dns_records) == 0 ? 0 : 1
  triggers_replace = [var.external_dns_records]

  provisioner "local-exec" {
    interpreter = ["printf", "%s\\n"]
    command = join("\n", flatten([
      "Publish these DNS records now. Each node that was not adopted then orders its certificate, and this apply waits up to ${var.wait} for them:",
      [for record in values(var.external_dns_records) : [for value in record.values : "${record.name}. ${record.ttl} IN ${record.type} ${value}"]],
    ]))
  }
}
