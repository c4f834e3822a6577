# The configuration of a node on a machine. Pure: no resource, no provider.

locals {
  any = var.addresses.ipv6 == null ? "0.0.0.0" : "[::]"

  # Who the node is, and nothing of its peers.
  own = {
    name = var.name
    region = {
      id        = var.node.derp_region_id
      code      = var.node.region
      name      = var.region.title
      latitude  = var.region.latitude
      longitude = var.region.longitude
    }
    advertise = {
      host_name  = var.node.fqdn
      ipv4       = var.addresses.ipv4 == null && var.addresses.ipv6 != null ? "none" : var.addresses.ipv4
      ipv6       = var.addresses.ipv6
      can_port80 = var.ports.http == 80
    }
    derp = { listen = "${local.any}:${var.ports.https}", plain_http_listen = "${local.any}:${var.ports.http}" }
    stun = { listen = "${local.any}:${var.ports.stun}" }
    mesh = { listen = "${local.any}:${var.ports.internal}" }

    discovery = length(var.peers) == 0 ? null : { dns = var.peers }
  }
  # Without DNS, tx3 clients need an address; they verify the relay by its certificate's digest, not by a name.
  address = try(coalesce(var.addresses.ipv4), "[${var.addresses.ipv6}]", var.node.fqdn)
  listeners = { for name, listener in var.listeners : name => merge(
    { listen = "${local.any}:${listener.port}" },
    name == "tx3" && length(var.peers) == 0 ? { advertise = "${local.address}:${listener.port}" } : {},
  ) }

  # Without ACME or an operator's own word on TLS, clients know the node by the DERP map.
  tls = [{ self_signed = true }, { acme = var.acme }][var.acme == null ? 0 : 1]

  # What the operator says of a section is added to it.
  sections = merge(local.own, local.listeners, { tls = local.tls }, var.config)
  config = {
    for name, section in local.sections : name => try(
      merge(try(local.own[name], {}), try(local.listeners[name], {}), section),
      section
    ) if section != null
  }
}
