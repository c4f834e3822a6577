# The roots for a single cloud link to this file.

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
