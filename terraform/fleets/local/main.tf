# A whole fleet on this machine: plain processes on loopback addresses.

module "inputs" {
  source = "../../modules/inputs"

  given  = { fleet = var.fleet, regions = var.regions, derp_map = var.derp_map, release = var.release }
  target = "local"
}

locals {
  given = module.inputs.values

  port_shift = 10000
  state_dir  = abspath(var.state_dir == null ? "${path.root}/.fleet" : var.state_dir)
  fleet = merge(local.given.fleet, {
    ports     = { for name, port in local.given.fleet.ports : name => port + local.port_shift }
    listeners = { for name, listener in local.given.fleet.listeners : name => merge(listener, { port = listener.port + local.port_shift }) }
  })

  machines = merge([for region in module.region : region.machines]...)

  fields = merge([for name, section in var.config : try({ for key in keys(section) : "${name}.${key}" => section[key] }, { (name) = section })]...)
  # JSON is inline TOML once each colon outside a string is an equals sign.
  overrides = [
    for field, value in local.fields : join("", [field, "="], [
      for token in regexall("\"(?:[^\"\\\\]|\\\\.)*\"|.", jsonencode(value)) : token == ":" ? "=" : token
    ]) if value != null
  ]

  settings = {
    network        = var.network
    set            = concat(local.overrides, var.set)
    node_set       = var.node_set
    require_policy = var.policy != null
  }
}

module "region" {
  source   = "../../modules/region/local"
  for_each = local.given.regions

  fleet    = local.fleet
  code     = each.key
  region   = each.value
  nodes    = module.topology.nodes_by_region[each.key]
  settings = local.settings
}

module "operate" {
  source = "../../modules/operate"

  fleet     = local.fleet
  machines  = local.machines
  local     = merge([for region in module.region : region.local]...)
  leash     = var.leash == null ? null : abspath(var.leash)
  derp_map  = local.given.derp_map
  overrides = module.inputs.overrides
  policy    = var.policy
  plan      = { voters = module.plan.voters }
  cli       = var.cli
  state_dir = local.state_dir
  wait      = var.wait

  mesh_key_file = var.mesh_key_file
  release       = local.given.release
  watch         = var.watch

  overwrite_revocations = var.overwrite_revocations
  take_over             = var.take_over
}

# In the state of an earlier release, this lives as long as the fleet.
moved {
  from = module.operate.terraform_data.initialise
  to   = module.operate.terraform_data.removal_check
}
