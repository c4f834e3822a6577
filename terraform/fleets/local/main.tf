# A whole fleet on this machine: plain processes on loopback addresses. Needs the built-in provider only.

locals {
  port_shift = 10000
  state_dir  = abspath(var.state_dir == null ? "${path.root}/.fleet" : var.state_dir)
  fleet = merge(var.fleet, {
    ports     = { for name, port in var.fleet.ports : name => port + local.port_shift }
    listeners = { for name, listener in var.fleet.listeners : name => merge(listener, { port = listener.port + local.port_shift }) }
  })

  fields = merge([for name, section in var.config : try({ for key in keys(section) : "${name}.${key}" => section[key] }, { (name) = section })]...)
  # JSON is inline TOML once each colon outside a string is an equals sign.
  overrides = [
    for field, value in local.fields : join("", [field, "="], [
      for token in regexall("\"(?:[^\"\\\\]|\\\\.)*\"|.", jsonencode(value)) : token == ":" ? "=" : token
    ]) if value != null
  ]

  settings = {
    state_dir      = local.state_dir
    network        = var.network
    leash          = var.leash == null ? null : abspath(var.leash)
    set            = concat(local.overrides, var.set)
    node_set       = var.node_set
    require_policy = var.policy != null
    release        = var.release
    mesh_key_file  = var.mesh_key_file
  }
}

module "policy" {
  source = "../../modules/policy"

  policy = var.policy
}

module "topology" {
  source = "../../modules/topology"

  fleet   = local.fleet
  regions = var.regions
}

module "region" {
  source   = "../../modules/region/local"
  for_each = var.regions

  fleet    = local.fleet
  code     = each.key
  region   = each.value
  nodes    = module.topology.nodes_by_region[each.key]
  settings = local.settings
  cli      = var.cli
}

module "plan" {
  source = "../../modules/plan"

  fleet    = local.fleet
  regions  = var.regions
  machines = merge([for region in module.region : region.machines]...)
}

module "operate" {
  source = "../../modules/operate"

  fleet     = local.fleet
  machines  = merge([for region in module.region : region.machines]...)
  derp_map  = var.derp_map
  policy    = module.policy.policy
  plan      = { voters = module.plan.voters, digest = module.plan.digest }
  cli       = var.cli
  state_dir = local.state_dir
  wait      = var.wait

  mesh_key_file = var.mesh_key_file
  release       = var.release
  watch         = var.watch
}
