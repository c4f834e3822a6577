# A fleet on machines that are there already, reached by SSH.

module "inputs" {
  source = "../../modules/inputs"

  given  = { fleet = var.fleet, regions = var.regions, hosts = var.hosts, headscale = var.headscale, acme = var.acme, derp_map = var.derp_map, release = var.release }
  target = "ssh"
}

locals {
  given    = module.inputs.values
  fleet    = local.given.fleet
  machines = merge([for region in module.region : region.machines]...)

  # Without the default file, the key exists only on the servers.
  mesh_key_file = var.mesh_key_file == "mesh.key" && !fileexists("mesh.key") ? null : var.mesh_key_file
  settings = {
    hosts         = local.given.hosts
    release       = module.release.release
    mesh_key_file = coalesce(var.mesh_key_file, "mesh.key")
    key_file      = var.ssh_key_file
    acme          = local.given.acme
  }
  dns_records = { for key, record in module.plan.dns_records : key => record if local.given.acme != null && contains(keys(module.topology.nodes), dirname(key)) }
}

module "settings" {
  source = "../../modules/settings"

  config         = var.config
  regions        = { for code in keys(local.given.regions) : code => local.settings }
  require_policy = var.policy != null || local.given.headscale != null
}

module "region" {
  source   = "../../modules/region/ssh"
  for_each = local.given.regions

  fleet    = local.fleet
  code     = each.key
  region   = each.value
  nodes    = module.topology.nodes_by_region[each.key]
  settings = module.settings.regions[each.key]
}

module "operate" {
  source = "../../modules/operate"

  fleet         = local.fleet
  machines      = local.machines
  ssh           = merge([for region in module.region : region.ssh]...)
  derp_map      = local.given.derp_map
  overrides     = module.inputs.overrides
  policy        = var.policy
  headscale     = local.given.headscale
  ssh_key_file  = var.ssh_key_file
  plan          = { voters = module.plan.voters }
  mesh_key_file = local.mesh_key_file
  release       = module.release.release
  cli           = var.cli
  state_dir     = coalesce(var.state_dir, "${path.root}/.fleet")
  wait          = var.wait
  watch         = var.watch

  overwrite_revocations = var.overwrite_revocations
  take_over             = var.take_over
  give_up               = var.give_up
  external_dns_records  = local.dns_records
}

# The state of release 0.4.0 and earlier has no other resource that lives as long as the fleet.
moved {
  from = module.operate.terraform_data.initialise
  to   = module.operate.terraform_data.teardown[0]
}
