# A region of existing machines. Their firewall is the owner's.

locals {
  # A host that is named by its address is reached there by everybody.
  hosts = {
    for name, host in var.settings.hosts : name => merge(host, {
      ipv4 = host.ipv4 != null ? host.ipv4 : can(cidrnetmask("${host.host}/32")) ? host.host : null
      ipv6 = host.ipv6 != null ? host.ipv6 : strcontains(host.host, ":") ? host.host : null
      # A line of `ssh-keyscan` begins with the host.
      host_key = try(regex("(?:ssh|ecdsa|sk)-[^ \\s]+ +AAAA[A-Za-z0-9+/=]+", host.host_key), host.host_key)
    })
  }
  seeds = [for host in values(local.hosts) : "${host.ipv4 != null ? host.ipv4 : "[${host.ipv6}]"}:${var.fleet.ports.internal}"]
}

module "node" {
  source   = "./node"
  for_each = var.nodes

  name      = each.key
  node      = each.value
  host      = local.hosts[each.key]
  seeds     = local.seeds
  ports     = var.fleet.ports
  listeners = var.fleet.listeners
  region    = { code = var.code, title = var.region.title, latitude = var.region.latitude, longitude = var.region.longitude }
  settings  = var.settings
}
