# A fleet on machines that are there already, reached by SSH. Needs the built-in provider only.

# Paths stay as they are given, so that the state suits every checkout.
locals {
  # Without the default file, the key exists only on the servers.
  mesh_key_file = var.mesh_key_file == "mesh.key" && !fileexists("mesh.key") ? null : var.mesh_key_file
  settings = {
    hosts         = var.hosts
    release       = module.release.release
    mesh_key_file = coalesce(var.mesh_key_file, "mesh.key")
    key_file      = var.ssh_key_file
    acme          = var.acme
  }
  dns_records = { for key, record in module.plan.dns_records : key => record if var.acme != null && contains(keys(module.topology.nodes), dirname(key)) }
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
  regions        = { for code in keys(var.regions) : code => local.settings }
  require_policy = var.policy != null || var.headscale != null
}

module "topology" {
  source = "../../modules/topology"

  fleet   = var.fleet
  regions = var.regions
}

module "region" {
  source   = "../../modules/region/ssh"
  for_each = var.regions

  fleet    = var.fleet
  code     = each.key
  region   = each.value
  nodes    = module.topology.nodes_by_region[each.key]
  settings = module.settings.regions[each.key]
}

module "plan" {
  source = "../../modules/plan"

  fleet    = var.fleet
  regions  = var.regions
  machines = merge([for region in module.region : region.machines]...)
}

module "operate" {
  source = "../../modules/operate"

  fleet         = var.fleet
  machines      = merge([for region in module.region : region.machines]...)
  ssh           = merge([for region in module.region : region.ssh]...)
  derp_map      = var.derp_map
  policy        = module.policy.policy
  headscale     = var.headscale
  ssh_key_file  = var.ssh_key_file
  plan          = { voters = module.plan.voters, digest = module.plan.digest }
  mesh_key_file = local.mesh_key_file
  release       = module.release.release
  cli           = var.cli
  state_dir     = coalesce(var.state_dir, "${path.root}/.fleet")
  wait          = var.wait
  watch         = var.watch

  overwrite_revocations = var.overwrite_revocations
  external_dns_records  = local.dns_records
}

# The state of release 0.4.0 and earlier has no other resource that lives as long as the fleet.
moved {
  from = module.operate.terraform_data.initialise
  to   = module.operate.terraform_data.teardown[0]
}
