# The steps for a fleet of processes on this machine.

locals {
  local_command = [var.cli.path, "local"]
  local_options = ["--state-dir", var.state_dir, "--wait", var.wait]
}

# Goes before all places, and only with the whole fleet, so that the nodes wait for nobody.
resource "terraform_data" "whole" {
  count            = local.is_local ? 1 : 0
  input            = { cli = var.cli.path, state_dir = var.state_dir }
  triggers_replace = [var.state_dir]
  depends_on       = [terraform_data.place]

  provisioner "local-exec" {
    when        = destroy
    interpreter = [self.output.cli, "local", "teardown", "--state-dir"]
    command     = self.output.state_dir
  }
}

# Comes before the fleet is formed, because a new node has only the new key. The digest in the state tells nothing of a random key.
resource "terraform_data" "mesh_key" {
  count            = local.is_local && var.mesh_key_file != null ? 1 : 0
  triggers_replace = [filesha256(var.mesh_key_file)]
  depends_on       = [terraform_data.place]

  provisioner "local-exec" {
    interpreter = concat(local.local_command, ["mesh-key"], local.local_options, ["--file"])
    command     = var.mesh_key_file
  }
}

# Repeating it on a formed fleet changes nothing, so it runs whenever a node is new.
resource "terraform_data" "initialise" {
  count            = local.is_local ? 1 : 0
  depends_on       = [terraform_data.mesh_key, terraform_data.whole]
  triggers_replace = [var.fleet.name, var.state_dir, var.plan.voters, { for name, machine in var.machines : name => machine.id }]

  provisioner "local-exec" {
    interpreter = concat(local.local_command, ["init"], local.local_options, var.policy == null ? [] : ["--before-policy"], ["--voters"])
    command     = join(",", var.plan.voters)
  }
}

# Precedes every step that waits for health, because a missing or wrong policy makes the fleet unhealthy. Removing the variable leaves the policy in place.
resource "terraform_data" "policy" {
  count            = local.is_local && var.policy != null ? 1 : 0
  triggers_replace = [terraform_data.initialise[0].id, var.policy.digest]

  provisioner "local-exec" {
    interpreter = concat(local.local_command, ["policy"], local.local_options, ["--declared", "--if-supported", "--file"])
    command     = var.policy.file
  }
}

# New nodes have the release already; the others get it one after the other.
resource "terraform_data" "rollout" {
  count            = local.is_local && var.release != null ? 1 : 0
  triggers_replace = [var.release.sha256]
  depends_on       = [terraform_data.initialise, terraform_data.policy]

  provisioner "local-exec" {
    interpreter = concat(local.local_command, ["rollout", "--state-dir", var.state_dir, "--watch", var.watch, "--release"])
    command     = jsonencode(var.release)
  }
}

# A fleet whose release had no policies gets its first one after the upgrade.
resource "terraform_data" "first_policy" {
  count      = local.is_local && var.policy != null ? 1 : 0
  depends_on = [terraform_data.policy, terraform_data.rollout]

  provisioner "local-exec" {
    interpreter = concat(local.local_command, ["policy"], local.local_options, ["--declared", "--file"])
    command     = var.policy.file
  }
}

# The settings are replaced as a whole. Taking the variable away leaves them as they are.
resource "terraform_data" "derp_map" {
  count            = local.is_local && var.derp_map != null ? 1 : 0
  triggers_replace = [terraform_data.initialise[0].id, local.derp_map]

  provisioner "local-exec" {
    interpreter = concat(local.local_command, ["derpmap"], local.local_options, ["--settings"])
    command     = local.derp_map
  }
}

resource "terraform_data" "status" {
  count = local.is_local ? 1 : 0
  input = local.status_file
  triggers_replace = concat(
    [terraform_data.converge[*].id, terraform_data.initialise[*].id, terraform_data.rollout[*].id, terraform_data.derp_map[*].id, var.plan.digest],
    terraform_data.policy[*].id,
  )
  depends_on = [terraform_data.first_policy]

  provisioner "local-exec" {
    interpreter = concat(local.local_command, ["status", "--state-dir", var.state_dir, "--wait", "healthy=${var.wait}", "--file"])
    command     = local.status_file
    quiet       = true
  }

  # The file was written for Terraform, so it goes with it.
  provisioner "local-exec" {
    when        = destroy
    interpreter = ["rm", "-f"]
    command     = self.output
  }
}
