# A region of plain processes on this machine, one loopback address each. There is nothing shared to make: no network, no
# firewall. Every node is a call of ./node, so that each can be replaced on its own.

locals {
  # The third byte is the region's own number, so that adding or removing another region moves nobody.
  region_byte = var.region.derp_region_id - 900
  addresses   = { for name, node in var.nodes : name => cidrhost(var.settings.network, local.region_byte * 256 + 10 + node.ordinal) }
}

module "node" {
  source   = "./node"
  for_each = var.nodes

  name    = each.key
  node    = each.value
  address = local.addresses[each.key]
  ports   = var.fleet.ports
  region  = { code = var.code, title = var.region.title, latitude = var.region.latitude, longitude = var.region.longitude }
  settings = merge(var.settings, {
    set = concat(
      [for name, listener in var.fleet.listeners : "${name}.listen=\"${local.addresses[each.key]}:${listener.port}\""],
      var.settings.set,
      lookup(var.settings.node_set, each.key, []),
    )
  })
  cli = var.cli
}
