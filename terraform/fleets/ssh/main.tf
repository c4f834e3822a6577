# A fleet on machines that are there already, reached by SSH. Needs the built-in provider only.

locals {
  state_dir     = abspath(var.state_dir == null ? "${path.root}/.fleet" : var.state_dir)
  mesh_key_file = abspath(var.mesh_key_file)
  release       = merge(module.release.release, { source = startswith(var.release.source, "https://") ? var.release.source : abspath(module.release.release.source) })
  settings = {
    hosts         = var.hosts
    release       = local.release
    mesh_key_file = local.mesh_key_file
    key_file      = var.ssh_key_file == null ? null : abspath(pathexpand(var.ssh_key_file))
  }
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
  require_policy = var.policy != null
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
  cli      = var.cli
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
  plan          = { voters = module.plan.voters, digest = module.plan.digest }
  mesh_key_file = local.mesh_key_file
  release       = local.release
  cli           = var.cli
  state_dir     = local.state_dir
  wait          = var.wait
  watch         = var.watch
}

# Goes first, and only with the whole fleet. Later no node is left that could say whether a silent machine still runs one.
resource "terraform_data" "removal_check" {
  input      = { cli = var.cli.path, machines = "[${join(",", flatten([for region in module.region : values(region.ssh)[*].machine]))}]" }
  depends_on = [module.operate]

  provisioner "local-exec" {
    when        = destroy
    interpreter = [self.output.cli, "machine", "check-removal", "--machines"]
    command     = self.output.machines
  }
}
