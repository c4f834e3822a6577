# Forms the fleet, keeps it as declared, and waits until it is healthy. `machines.tf` does that over SSH, and `local.tf` for
# processes on this machine.

locals {
  is_local    = var.ssh == null
  ssh         = local.is_local ? {} : var.ssh
  machines    = "[${join(",", values(local.ssh)[*].machine)}]"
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

# Lives as long as a node's name, whatever becomes of its machines. So it goes only when nobody follows, and before the machine and its firewalls do.
resource "terraform_data" "place" {
  for_each = var.machines
  input = merge({
    interpreter = concat([var.cli.path], local.is_local ? ["local", "leave", "--state-dir", var.state_dir, "--node"] : ["machine", "remove", "--machine"])
    command     = local.is_local ? each.key : var.ssh[each.key].machine
  }, lookup(local.ports, each.key, "443,7443") == "443,7443" ? {} : { ports = local.ports[each.key] })

  provisioner "local-exec" {
    when        = destroy
    interpreter = self.output.interpreter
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
      "Publish these DNS records now. The nodes then order their certificates, and this apply waits up to ${var.wait} for them:",
      [for record in values(var.external_dns_records) : [for value in record.values : "${record.name}. ${record.ttl} IN ${record.type} ${value}"]],
    ]))
  }
}

resource "terraform_data" "status" {
  input = local.status_file
  triggers_replace = concat(
    [terraform_data.converge[*].id, terraform_data.initialise[*].id, terraform_data.rollout[*].id, terraform_data.derp_map[*].id, var.plan.digest],
    terraform_data.policy[*].id,
  )
  depends_on = [terraform_data.first_policy]

  provisioner "local-exec" {
    interpreter = concat(
      [var.cli.path],
      local.is_local ? ["local", "status", "--state-dir", var.state_dir] : ["machine", "status", "--machines", local.machines],
      ["--wait", "healthy=${var.wait}", "--file"],
    )
    command = local.status_file
    quiet   = true
  }

  # The file was written for Terraform, so it goes with it.
  provisioner "local-exec" {
    when        = destroy
    interpreter = ["rm", "-f"]
    command     = self.output
  }
}

# Copies the status file into the state, so that every checkout has the same outputs. The file is read only when this is replaced.
resource "terraform_data" "report" {
  count            = local.is_local ? 0 : 1
  triggers_replace = [terraform_data.status.id]
  input            = { file = abspath(terraform_data.status.output), text = try(file(terraform_data.status.output), "") }

  lifecycle {
    ignore_changes = [input]
  }
}
