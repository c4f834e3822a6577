# A fleet at DigitalOcean.

module "inputs" {
  source = "../../modules/inputs"

  given  = { fleet = var.fleet, regions = var.regions, headscale = var.headscale, acme = var.acme, birth = var.birth, derp_map = var.derp_map, release = var.release }
  target = "digitalocean"
}

module "region" {
  source   = "../../modules/region/digitalocean"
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
  source   = "../../modules/peering/digitalocean"
  for_each = module.region

  attach         = each.value.attach
  peer_cidrs     = module.plan.peer_cidrs
  operator_cidrs = var.operator_cidrs
  port           = local.given.fleet.ports.internal
  operator_ports = [for name, listener in local.given.fleet.listeners : listener.port if name == "operator"]
}

module "dns" {
  source = "../../modules/dns/digitalocean"
  count  = var.zone == null ? 0 : 1

  zone    = var.zone
  records = module.plan.dns_records
}
