# Makes a fleet of machines: forms it once, then waits until it is healthy. When and in which order things happen inside is the
# fleet's business; what must hold is in the exit codes of the commands.

locals {
  status_file = "${var.state_dir}/status.json"

  # Where the nodes are decides by which commands they are reached.
  reach  = var.ssh == null ? ["local"] : ["machine"]
  places = var.ssh == null ? ["--state-dir", var.state_dir] : ["--machines", "[${join(",", values(var.ssh)[*].machine)}]"]

  nodes = { for name, ssh in var.ssh == null ? {} : var.ssh : name => jsonencode(merge(jsondecode(ssh.node), { seeds = values(var.machines)[*].internal })) }

  # A machine that answers on one of these ports is not gone. The state omits the defaults.
  ports = { for name, ssh in var.ssh == null ? {} : var.ssh : name => try(join(",", [for section in ["derp", "mesh"] : regex("[0-9]+$", jsondecode(ssh.node).config[section].listen)]), "443,7443") }

  before_policy = var.policy == null ? [] : ["--before-policy"]
  apply_policy  = concat([var.cli.path], local.reach, ["policy"], local.places, ["--wait", var.wait])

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
    interpreter = concat([var.cli.path], var.ssh == null ? ["local", "leave", "--state-dir", var.state_dir, "--node"] : ["machine", "remove", "--machine"])
    command     = var.ssh == null ? each.key : var.ssh[each.key].machine
  }, lookup(local.ports, each.key, "443,7443") == "443,7443" ? {} : { ports = local.ports[each.key] })

  provisioner "local-exec" {
    when        = destroy
    interpreter = self.output.interpreter
    command     = self.output.command
    environment = { CAUSEWAY_NODE_PORTS = try(self.output.ports, "") }
  }
}

# Goes before all places, and only with the whole fleet: local nodes then wait for nobody. Machines have clients who mind, so there the operator says it.
resource "terraform_data" "whole" {
  count            = var.ssh == null ? 1 : 0
  input            = { cli = var.cli.path, state_dir = var.state_dir }
  triggers_replace = [var.state_dir]
  depends_on       = [terraform_data.place]

  provisioner "local-exec" {
    when        = destroy
    interpreter = [self.output.cli, "local", "teardown", "--state-dir"]
    command     = self.output.state_dir
  }
}

# What can change while a node lives: it takes that up as it runs, or by a restart when its turn has come. A new one learns here where the others are, so
# that the first apply does not wait for DNS.
resource "terraform_data" "configuration" {
  for_each         = var.ssh == null ? {} : var.ssh
  triggers_replace = [var.machines[each.key].id, jsondecode(each.value.node).config]

  provisioner "local-exec" {
    interpreter = concat([var.cli.path, "machine", "configure"], local.before_policy, ["--machine", each.value.machine, "--node"])
    command     = local.nodes[each.key]
  }
}

# Comes before the fleet is formed, for machines that are new have the new key alone. The state holds its digest, which tells nothing of a random key.
resource "terraform_data" "mesh_key" {
  count            = var.mesh_key_file == null ? 0 : 1
  triggers_replace = [filesha256(var.mesh_key_file)]
  depends_on       = [terraform_data.configuration]

  provisioner "local-exec" {
    interpreter = concat([var.cli.path], local.reach, ["mesh-key"], local.places, ["--wait", var.wait, "--file"])
    command     = var.mesh_key_file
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

# Repeating it on a formed fleet changes nothing, so it runs whenever a machine is new.
resource "terraform_data" "initialise" {
  depends_on       = [terraform_data.mesh_key, terraform_data.configuration, terraform_data.whole, terraform_data.external_dns]
  triggers_replace = [var.fleet.name, var.state_dir, var.plan.voters, { for name, machine in var.machines : name => machine.id }]

  provisioner "local-exec" {
    interpreter = concat([var.cli.path], local.reach, ["init"], local.places, local.before_policy, ["--wait", var.wait, "--voters"])
    command     = join(",", var.plan.voters)
  }
}

# Precedes every step that waits for health, because a missing or wrong policy makes the fleet unhealthy. Removing the variable leaves the policy in place.
resource "terraform_data" "policy" {
  count            = var.policy == null ? 0 : 1
  triggers_replace = [terraform_data.initialise.id, var.policy.digest]

  provisioner "local-exec" {
    interpreter = concat(local.apply_policy, ["--if-supported", "--file"])
    command     = var.policy.file
  }
}

# Machines that are new have the release already; the others get it one after the other.
resource "terraform_data" "rollout" {
  count            = var.release == null ? 0 : 1
  triggers_replace = [var.release.sha256]
  depends_on       = [terraform_data.initialise, terraform_data.policy]

  provisioner "local-exec" {
    interpreter = concat([var.cli.path], local.reach, ["rollout"], local.places, ["--watch", var.watch, "--release"])
    command     = jsonencode(var.release)
  }
}

# A fleet whose release had no policies gets its first one after the upgrade.
resource "terraform_data" "first_policy" {
  count      = var.policy == null ? 0 : 1
  depends_on = [terraform_data.policy, terraform_data.rollout]

  provisioner "local-exec" {
    interpreter = concat(local.apply_policy, ["--file"])
    command     = var.policy.file
  }
}

# Nodes that are older than the policy have kept their own rules until here, so they were neither open nor closed to their clients.
resource "terraform_data" "require_policy" {
  for_each   = var.ssh == null || var.policy == null ? {} : var.ssh
  depends_on = [terraform_data.first_policy]

  provisioner "local-exec" {
    interpreter = [var.cli.path, "machine", "configure", "--machine", each.value.machine, "--node"]
    command     = local.nodes[each.key]
  }
}

# The settings are replaced as a whole. Taking the variable away leaves them as they are.
resource "terraform_data" "derp_map" {
  count            = var.derp_map == null ? 0 : 1
  triggers_replace = [terraform_data.initialise.id, local.derp_map]

  provisioner "local-exec" {
    interpreter = concat([var.cli.path], local.reach, ["derpmap"], local.places, ["--wait", var.wait, "--settings"])
    command     = local.derp_map
  }
}

resource "terraform_data" "status" {
  input = local.status_file
  triggers_replace = concat(
    [terraform_data.initialise.id, terraform_data.rollout[*].id, terraform_data.derp_map[*].id, values(terraform_data.configuration)[*].id, var.plan.digest],
    terraform_data.policy[*].id,
  )
  depends_on = [terraform_data.first_policy, terraform_data.require_policy]

  provisioner "local-exec" {
    interpreter = concat([var.cli.path], local.reach, ["status"], local.places, ["--json", "--wait", "healthy=${var.wait}", "--file"])
    command     = local.status_file
  }

  # The file was written for Terraform, so it goes with it.
  provisioner "local-exec" {
    when        = destroy
    interpreter = ["rm", "-f"]
    command     = self.output
  }
}
