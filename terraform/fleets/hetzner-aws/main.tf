# A fleet at Hetzner and AWS. Every region says at which.

locals {
  fleet          = merge(var.fleet, { acme = var.acme, birth = var.birth })
  operator       = { cidrs = var.operator_cidrs, mesh_key_file = var.mesh_key_file, ssh_key_file = var.ssh_key_file, state_dir = var.state_dir, release = module.release.release }
  operator_ports = [for name, listener in var.fleet.listeners : listener.port if name == "operator"]

  regions  = merge(module.hetzner, module.aws)
  machines = merge([for region in local.regions : region.machines]...)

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
  regions        = { for code in keys(var.regions) : code => try(var.machines[code], {}) }
  require_policy = var.policy != null || var.headscale != null
}

module "topology" {
  source = "../../modules/topology"

  fleet   = local.fleet
  regions = var.regions
}

module "hetzner" {
  source   = "../../modules/region/hetzner"
  for_each = { for code, region in var.regions : code => region if region.target == "hetzner" }

  fleet    = local.fleet
  code     = each.key
  region   = each.value
  nodes    = module.topology.nodes_by_region[each.key]
  settings = module.settings.regions[each.key]
  operator = local.operator
  cli      = var.cli
}

module "aws" {
  source   = "../../modules/region/aws"
  for_each = { for code, region in var.regions : code => region if region.target == "aws" }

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

module "peering_hetzner" {
  source   = "../../modules/peering/hetzner"
  for_each = module.hetzner

  attach         = each.value.attach
  peer_cidrs     = module.plan.peer_cidrs
  operator_cidrs = var.operator_cidrs
  port           = var.fleet.ports.internal
  operator_ports = local.operator_ports
}

module "peering_aws" {
  source   = "../../modules/peering/aws"
  for_each = module.aws

  attach         = each.value.attach
  peer_cidrs     = module.plan.peer_cidrs
  operator_cidrs = var.operator_cidrs
  port           = var.fleet.ports.internal
  operator_ports = local.operator_ports
}

module "dns" {
  source = "../../modules/dns/route53"
  count  = var.zone == null ? 0 : 1

  zone    = var.zone
  records = module.plan.dns_records
}

module "operate" {
  source     = "../../modules/operate"
  depends_on = [module.peering_hetzner, module.peering_aws, module.dns]

  fleet         = local.fleet
  machines      = local.machines
  ssh           = merge([for region in local.regions : region.ssh]...)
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
