# One node: its directory, which lives as long as its name; its process, which is started anew when its configuration changes; and its place in the
# fleet, which lives as long as its generation. The process refers to nothing that changes, so a change of one node waits for no other.

locals {
  config = {
    name      = var.name
    host_name = var.node.fqdn
    bind      = var.address
    region = {
      for field, value in {
        id        = var.node.derp_region_id
        code      = var.region.code
        name      = var.region.title
        latitude  = var.region.latitude
        longitude = var.region.longitude
      } : field => value if value != null
    }
    ports = {
      https    = var.ports.https
      http     = var.ports.http
      stun     = var.ports.stun
      internal = var.ports.internal
      metrics  = var.settings.metrics_port
    }
    set = var.settings.set
  }

  # How the region is called and where it lies can change while the node runs.
  process = merge(local.config, { region = { id = var.node.derp_region_id, code = var.region.code } })

  # Not a trigger: a running node keeps its clients until the policy reaches it, and then stores the policy.
  require_policy = var.settings.require_policy ? ["admission.require_policy=true"] : []

  leash = var.settings.leash == null ? [] : ["--leash", var.settings.leash]
  birth = concat(
    ["--rebirth", var.node.birth.generation - terraform_data.directory.triggers_replace[2]],
    var.settings.release == null ? [] : ["--release", jsonencode(var.settings.release)],
    var.settings.mesh_key_file == null ? [] : ["--mesh-key-file", var.settings.mesh_key_file],
  )
}

# The node's identity and data. It remembers the generation that it was made for; the start of any other one empties it.
resource "terraform_data" "directory" {
  input            = { cli = var.cli.path, state_dir = var.settings.state_dir, name = var.name }
  triggers_replace = [var.settings.state_dir, var.name, var.node.birth.generation]

  lifecycle {
    ignore_changes = [triggers_replace[2]]
  }

  provisioner "local-exec" {
    when        = destroy
    interpreter = [self.output.cli, "local", "stop", "--state-dir", self.output.state_dir, "--remove", "--node"]
    command     = self.output.name
  }
}

# The process, under a supervisor. Starting first ends what an earlier attempt left, because a tainted resource's destroy
# provisioner never runs.
resource "terraform_data" "process" {
  input            = { cli = var.cli.path, state_dir = var.settings.state_dir, name = var.name }
  triggers_replace = [var.settings.state_dir, var.node.birth.generation, local.process, local.leash]
  depends_on       = [terraform_data.directory]

  provisioner "local-exec" {
    interpreter = concat([var.cli.path, "local", "start", "--state-dir", var.settings.state_dir], local.leash, local.birth, ["--config"])
    command     = jsonencode(merge(local.config, { set = concat(local.config.set, local.require_policy) }))
  }

  provisioner "local-exec" {
    when        = destroy
    interpreter = [self.output.cli, "local", "stop", "--state-dir", self.output.state_dir, "--node"]
    command     = self.output.name
  }
}

# Before the node is made anew, it makes room, when its turn has come.
resource "terraform_data" "member" {
  input            = { cli = var.cli.path, state_dir = var.settings.state_dir, name = var.name }
  triggers_replace = [var.node.birth.generation]
  depends_on       = [terraform_data.process]

  provisioner "local-exec" {
    when        = destroy
    interpreter = [self.output.cli, "local", "leave", "--successor", "--state-dir", self.output.state_dir, "--node"]
    command     = self.output.name
  }
}

# Title and coordinates of the region: the running node takes them up, and the fleet's DERP map follows. No process is started anew.
resource "terraform_data" "region" {
  triggers_replace = [terraform_data.process.id, local.config.region]

  provisioner "local-exec" {
    interpreter = [var.cli.path, "local", "region", "--state-dir", var.settings.state_dir, "--config"]
    command     = jsonencode(local.config)
  }
}
