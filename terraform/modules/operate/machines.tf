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

  declared = jsonencode({
    name = var.fleet.name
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
  })
}

# Undoes the link before the first node is removed. It is created before `converge`, so that it covers an apply that fails halfway.
resource "terraform_data" "link" {
  count      = local.has_link ? 1 : 0
  input      = { cli = var.cli.path, name = var.fleet.name, machine = jsonencode(local.link_machine), machines = local.machines }
  depends_on = [terraform_data.place]

  provisioner "local-exec" {
    when        = destroy
    interpreter = [self.output.cli, "machine", "unlink", "--name", self.output.name, "--machines", self.output.machines, "--machine"]
    command     = self.output.machine
    quiet       = true
  }
}

# Goes before the link and the nodes, and only with the whole fleet: later no node is left that could say whether a silent machine still
# runs one. It is updated together with the places, also by an apply that then fails, so it checks the logins that they will use.
resource "terraform_data" "removal_check" {
  count      = var.checks_removal ? 1 : 0
  input      = { cli = var.cli.path, machines = local.machines }
  depends_on = [terraform_data.place, terraform_data.link]

  provisioner "local-exec" {
    when        = destroy
    interpreter = [self.output.cli, "machine", "check-removal", "--machines"]
    command     = self.output.machines
    quiet       = true
  }
}

resource "terraform_data" "converge" {
  count      = local.is_local ? 0 : 1
  input      = { cli = var.cli.path, machines = local.machines }
  depends_on = [terraform_data.place, terraform_data.link, terraform_data.removal_check, terraform_data.external_dns]

  # A plan shows what differs here. Files appear as digests, and without their paths, which differ between checkouts.
  triggers_replace = {
    name = var.fleet.name
    nodes = { for name, ssh in local.ssh : name => {
      machine  = var.machines[name].id
      ssh      = jsondecode(ssh.machine).ssh
      config   = jsondecode(ssh.node).config
      ssh_keys = ssh.ssh_keys
    } }
    voters    = var.plan.voters
    release   = var.release == null ? null : { version = var.release.version, sha256 = var.release.sha256 }
    mesh_key  = var.mesh_key_file == null ? null : filesha256(var.mesh_key_file)
    policy    = try(var.policy.digest, null)
    derp_map  = local.derp_map
    headscale = local.headscale
  }

  provisioner "local-exec" {
    interpreter = [var.cli.path, "machine"]
    command     = "apply"
    environment = { CAUSEWAY_FLEET = local.declared }
  }

  # Lets the next run find a node on its old server. Without that, it refuses to move the node.
  provisioner "local-exec" {
    when        = destroy
    interpreter = [self.output.cli, "machine", "remember", "--machines"]
    command     = self.output.machines
    on_failure  = continue
    quiet       = true
  }
}
