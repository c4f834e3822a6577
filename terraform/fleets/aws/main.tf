# A fleet at AWS.

locals {
  fleet    = merge(var.fleet, { acme = var.acme, birth = var.birth })
  operator = { cidrs = var.operator_cidrs, mesh_key_file = var.mesh_key_file, ssh_key_file = var.ssh_key_file, state_dir = var.state_dir, release = module.release.release }
  machines = merge([for region in module.region : region.machines]...)

  waits_for_dns = var.acme != null && var.zone == null
}

module "release" {
  source = "../../modules/release"

  release = var.release
}

module "policy" {
  source = "../../modules/policy"

  policy = var.policy
}

module "settings" {
  source = "../../modules/settings"

  config         = var.config
  regions        = { for code in keys(var.regions) : code => try(var.machines[code], var.machines.all, {}) }
  require_policy = var.policy != null || var.headscale != null
}

module "topology" {
  source = "../../modules/topology"

  fleet   = local.fleet
  regions = var.regions
}

module "region" {
  source   = "../../modules/region/aws"
  for_each = var.regions

  fleet    = local.fleet
  code     = each.key
  region   = each.value
  nodes    = module.topology.nodes_by_region[each.key]
  settings = module.settings.regions[each.key]
  operator = local.operator
  cli      = var.cli
}

module "plan" {
  source = "../../modules/plan"

  fleet    = local.fleet
  regions  = var.regions
  machines = local.machines
}

module "peering" {
  source   = "../../modules/peering/aws"
  for_each = module.region

  attach         = each.value.attach
  peer_cidrs     = module.plan.peer_cidrs
  operator_cidrs = var.operator_cidrs
  port           = var.fleet.ports.internal
  operator_ports = [for name, listener in var.fleet.listeners : listener.port if name == "operator"]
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
  derp_map      = var.derp_map
  policy        = module.policy.policy
  headscale     = var.headscale
  ssh_key_file  = var.ssh_key_file
  plan          = { voters = module.plan.voters, digest = module.plan.digest }
  mesh_key_file = var.mesh_key_file
  release       = module.release.release
  cli           = var.cli
  state_dir     = var.state_dir
  wait          = local.waits_for_dns ? "30m" : "10m"
  watch         = var.watch

  overwrite_revocations = var.overwrite_revocations
  external_dns_records  = local.waits_for_dns ? module.plan.dns_records : {}
}
