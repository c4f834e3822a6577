# A fleet at AWS.

module "inputs" {
  source = "../../modules/inputs"

  given  = { fleet = var.fleet, regions = var.regions, headscale = var.headscale, acme = var.acme, birth = var.birth, derp_map = var.derp_map, release = var.release }
  target = "aws"
}

locals {
  given = module.inputs.values

  fleet    = merge(local.given.fleet, { acme = local.given.acme, birth = local.given.birth })
  operator = { cidrs = var.operator_cidrs, mesh_key_file = var.mesh_key_file, ssh_key_file = var.ssh_key_file, state_dir = var.state_dir, release = module.release.release }
  machines = merge([for region in module.region : region.machines]...)

  waits_for_dns = local.given.acme != null && var.zone == null
}

module "settings" {
  source = "../../modules/settings"

  config         = var.config
  regions        = { for code in keys(local.given.regions) : code => try(var.machines[code], var.machines.all, {}) }
  require_policy = var.policy != null || local.given.headscale != null
}

module "region" {
  source   = "../../modules/region/aws"
  for_each = local.given.regions

  fleet    = local.fleet
  code     = each.key
  region   = each.value
  nodes    = module.topology.nodes_by_region[each.key]
  settings = module.settings.regions[each.key]
  operator = local.operator
  cli      = var.cli
}

module "peering" {
  source   = "../../modules/peering/aws"
  for_each = module.region

  attach         = each.value.attach
  peer_cidrs     = module.plan.peer_cidrs
  operator_cidrs = var.operator_cidrs
  port           = local.given.fleet.ports.internal
  operator_ports = [for name, listener in local.given.fleet.listeners : listener.port if name == "operator"]
}

module "dns" {
  source = "../../modules/dns/route53"
  count  = var.zone == null ? 0 : 1

  zone    = var.zone
  records = module.plan.dns_records
}

module "operate" {
  source     = "../../modules/operate"
  depends_on = [module.peering, module.dns]

  fleet         = local.fleet
  machines      = local.machines
  ssh           = merge([for region in module.region : region.ssh]...)
  derp_map      = local.given.derp_map
  overrides     = module.inputs.overrides
  policy        = var.policy
  headscale     = local.given.headscale
  ssh_key_file  = var.ssh_key_file
  plan          = { voters = module.plan.voters }
  mesh_key_file = var.mesh_key_file
  release       = module.release.release
  cli           = var.cli
  state_dir     = var.state_dir
  wait          = local.waits_for_dns ? "30m" : "10m"
  watch         = var.watch

  overwrite_revocations = var.overwrite_revocations
  take_over             = var.take_over
  give_up               = var.give_up
  external_dns_records  = local.waits_for_dns ? module.plan.dns_records : {}
}
