# What a plan shows of each node: one line for each key, so that a change takes one line.

locals {
  routes = { for name, ssh in local.ssh : name => jsondecode(ssh.machine).ssh }
  nodes  = { for name, ssh in local.ssh : name => jsondecode(ssh.node) }

  # A value that is no section keeps its own key. The node's name tells its region's code.
  settings = { for name, node in local.nodes : name => merge([
    for section, values in node.config : try(
      { for key in keys(values) : "${section}.${key}" => values[key] if values[key] != null && "${section}.${key}" != "region.code" },
      { (section) = values },
    ) if section != "name"
  ]...) }

  all_keys = { for name, ssh in local.ssh : name => merge(local.settings[name], {
    generation   = local.nodes[name].generation
    voter        = contains(var.plan.voters, name)
    release      = var.release == null ? null : "${var.release.version} (sha256 ${substr(var.release.sha256, 0, 16)})"
    server       = ssh.is_existing ? "${local.routes[name].user}@${local.routes[name].host}:${local.routes[name].port}" : null
    host_key     = ssh.is_existing ? local.routes[name].host_key : null
    ssh_key_file = local.routes[name].key_file
    machine      = ssh.is_existing ? null : var.machines[name].id
    ssh_keys     = ssh.ssh_keys
  }) }

  # These are left out, so that a new node takes a few lines too.
  usual = {
    generation               = 1
    voter                    = false
    "advertise.can_port80"   = true
    "derp.listen"            = "0.0.0.0:443"
    "derp.plain_http_listen" = "0.0.0.0:80"
    "mesh.listen"            = "0.0.0.0:7443"
    "stun.listen"            = "0.0.0.0:3478"
    "tls.self_signed"        = true
  }

  shown_nodes = { for name, keys in local.all_keys : name => {
    for key, value in keys : key => value if value != null && value != try(local.usual[key], null)
  } }
}
