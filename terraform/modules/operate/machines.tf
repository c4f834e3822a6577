# A fleet of machines has one step, `causeway machine apply`, which runs whenever anything has changed.

locals {
  has_link = try(var.headscale.ssh, null) != null
  link_machine = !local.has_link ? null : {
    name = "headscale"
    ssh = merge(var.headscale.ssh, {
      host_key = regex("(?:ssh|ecdsa|sk)-[^ \\s]+ +AAAA[A-Za-z0-9+/=]+", var.headscale.ssh.host_key)
      key_file = var.ssh_key_file
    })
  }
  headscale = var.headscale == null ? null : {
    url            = var.headscale.url
    allow_http     = var.headscale.allow_http
    machine        = local.link_machine
    public_relays  = var.headscale.public_relays
    link_arguments = var.headscale.link_arguments
  }

  declared = {
    name  = var.fleet.name
    state = one(terraform_data.teardown[*].id)
    nodes = [for ssh in values(local.ssh) : {
      machine  = jsondecode(ssh.machine)
      node     = merge(jsondecode(ssh.node), { seeds = [] })
      ssh_keys = ssh.ssh_keys
    }]
    voters        = var.plan.voters
    seeds         = values(var.machines)[*].internal
    release       = var.release
    mesh_key_file = var.mesh_key_file
    policy        = try(coalesce(var.policy.path, var.policy.file), null)
    derp_map      = local.derp_map
    headscale     = local.headscale
    wait          = var.wait
    watch         = var.watch

    expects_fleet = local.has_existing_servers
  }
  apply = merge(local.declared, { status_file = local.status_file, overwrite_revocations = var.overwrite_revocations })

  has_existing_servers = anytrue(values(local.ssh)[*].is_existing)

  # `formation` has the time of the plan that created it.
  is_first_apply = try(terraform_data.formation[0].triggers_replace == plantimestamp(), false)
}

# Goes only with the whole fleet, so it must never be replaced. Its ID tells the servers that this state is theirs.
resource "terraform_data" "teardown" {
  count      = local.is_local ? 0 : 1
  depends_on = [terraform_data.place]

  # A plan would print the earlier `output` in full, so this is one line. It is no secret.
  input = sensitive(base64encode(jsonencode({
    cli = var.cli.path
    fleet = {
      name        = var.fleet.name
      machines    = [for ssh in values(local.ssh) : jsondecode(ssh.machine)]
      seeds       = values(var.machines)[*].internal
      ports       = distinct(flatten([for ports in values(local.ports) : [for port in split(",", ports) : tonumber(port)]]))
      link        = local.link_machine
      status_file = local.status_file
    }
  })))

  lifecycle {
    ignore_changes = [triggers_replace]
  }

  # The second argument of each `try` reads the state of release 0.5.0. An older state has no routes here, so the destroy is refused.
  provisioner "local-exec" {
    when        = destroy
    interpreter = self.output == null ? ["sh", "-c"] : [nonsensitive(try(jsondecode(base64decode(self.output)).cli, self.output.cli)), "machine"]
    command     = self.output == null ? "echo 'No node was removed, because this state is from Causeway 0.4.0 or earlier: run terraform apply once, and then destroy.'; exit 1" : "destroy"
    environment = self.output == null ? {} : {
      CAUSEWAY_FLEET = nonsensitive(jsonencode(merge(
        { state = self.id },
        try(jsondecode(base64decode(self.output)).fleet, { machines = jsondecode(self.output.machines) }),
      )))
    }
  }
}

# The first apply that succeeds on existing servers, and the only one that may start a new fleet there. A later one that finds only empty
# servers has lost track of its fleet.
resource "terraform_data" "formation" {
  count            = local.has_existing_servers ? 1 : 0
  triggers_replace = plantimestamp()
  depends_on       = [terraform_data.external_dns]

  lifecycle {
    ignore_changes = all
  }

  provisioner "local-exec" {
    interpreter = [var.cli.path, "machine"]
    command     = "apply"
    environment = { CAUSEWAY_FLEET = jsonencode(merge(local.apply, { expects_fleet = false })) }
  }
}

resource "terraform_data" "converge" {
  count      = local.is_local ? 0 : 1
  depends_on = [terraform_data.external_dns]

  # A plan shows what differs here. Files appear as digests, and without their paths, which differ between checkouts.
  triggers_replace = {
    name      = var.fleet.name
    nodes     = local.shown_nodes
    mesh_key  = var.mesh_key_file == null ? null : filesha256(var.mesh_key_file)
    policy    = try(var.policy.digest, null)
    derp_map  = local.derp_map
    headscale = local.headscale
  }

  provisioner "local-exec" {
    interpreter = local.is_first_apply ? ["true"] : [var.cli.path, "machine"]
    command     = "apply"
    environment = { CAUSEWAY_FLEET = jsonencode(local.apply) }
  }
}

locals {
  # Unknown until `converge` has written the file.
  written_status = local.is_local ? null : "${local.status_file}${substr(terraform_data.converge[0].id, 0, 0)}"
}

# Copies the status file into the state, so that every checkout has the same outputs. It is sensitive only to keep it out of plans.
resource "terraform_data" "result" {
  count            = local.is_local ? 0 : 1
  triggers_replace = sensitive({ file = abspath(local.written_status), text = try(file(local.written_status), "") })

  lifecycle {
    ignore_changes       = [triggers_replace]
    replace_triggered_by = [terraform_data.converge]
  }
}

# For the state of release 0.5.0, so that a destroy works before any apply. That apply empties `link`, which then does nothing.
resource "terraform_data" "link" {
  count      = local.has_link ? 1 : 0
  depends_on = [terraform_data.place]

  provisioner "local-exec" {
    when        = destroy
    interpreter = try([self.output.cli, "machine", "unlink", "--name", self.output.name, "--machines", self.output.machines, "--machine"], ["true"])
    command     = try(self.output.machine, "-")
    quiet       = true
  }
}

moved {
  from = terraform_data.removal_check
  to   = terraform_data.teardown
}

# That release has `report` once an apply has succeeded.
moved {
  from = terraform_data.report
  to   = terraform_data.formation
}
