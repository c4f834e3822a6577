# A region of plain processes on this machine, one loopback address each. Pure: `operate` starts and stops them.

locals {
  # The third byte is the region's own number, so that adding or removing another region moves nobody.
  region_byte = var.region.derp_region_id - 900
  addresses   = { for name, node in var.nodes : name => cidrhost(var.settings.network, local.region_byte * 256 + 10 + node.ordinal) }

  configs = { for name, node in var.nodes : name => {
    name      = name
    host_name = node.fqdn
    bind      = local.addresses[name]
    region    = { id = node.derp_region_id, code = var.code, name = var.region.title, latitude = var.region.latitude, longitude = var.region.longitude }
    ports     = merge(var.fleet.ports, { metrics = var.settings.metrics_port })
    set = concat(
      [for section, listener in var.fleet.listeners : "${section}.listen=\"${local.addresses[name]}:${listener.port}\""],
      var.settings.set,
      lookup(var.settings.node_set, name, []),
      var.settings.require_policy ? ["admission.require_policy=true"] : [],
    )
  } }
}
