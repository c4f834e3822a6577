# A region of machines at DigitalOcean. Every node is a call of ./node, so that each can be replaced on its own. The firewall finds the machines by their tag.

locals {
  ports = var.fleet.ports

  # Who may reach which port before `peering` is there: a machine is enrolled as a part of being made.
  guarded = { 22 = distinct(concat(var.operator.cidrs, var.settings.ssh_cidrs)), (local.ports.internal) = var.operator.cidrs }

  # Only other nodes and operators use the others, so `peering` opens them.
  private = ["operator", "metrics"]
  public = merge(
    { derp = { port = local.ports.https, protocol = "tcp" }, plain_http = { port = local.ports.http, protocol = "tcp" }, stun = { port = local.ports.stun, protocol = "udp" } },
    { for name, listener in var.fleet.listeners : name => listener if !contains(local.private, name) },
  )
  anywhere = ["0.0.0.0/0", "::/0"]
}

# A name and nothing else, so it is never edited: machines refer to it.
resource "digitalocean_tag" "region" {
  name = "${var.fleet.name}-${var.code}"
}

resource "digitalocean_firewall" "public" {
  name = "${var.fleet.name}-${var.code}-public"
  tags = [digitalocean_tag.region.name]

  dynamic "inbound_rule" {
    for_each = local.public
    content {
      protocol         = inbound_rule.value.protocol
      port_range       = tostring(inbound_rule.value.port)
      source_addresses = local.anywhere
    }
  }

  inbound_rule {
    protocol         = "icmp"
    source_addresses = local.anywhere
  }

  dynamic "inbound_rule" {
    for_each = local.guarded
    content {
      protocol         = "tcp"
      port_range       = inbound_rule.key
      source_addresses = inbound_rule.value
    }
  }

  # Without these, DigitalOcean lets nothing out.
  dynamic "outbound_rule" {
    for_each = { tcp = "1-65535", udp = "1-65535", icmp = null }
    content {
      protocol              = outbound_rule.key
      port_range            = outbound_rule.value
      destination_addresses = local.anywhere
    }
  }
}

module "node" {
  source   = "./node"
  for_each = var.nodes

  fleet    = var.fleet
  name     = each.key
  node     = each.value
  births   = [for birth in [try(var.region.births[each.key], null), var.fleet.birth] : birth if birth != null]
  region   = var.region
  tag      = digitalocean_tag.region.name
  settings = var.settings
  offer    = local.offer
  operator = var.operator
  cli      = var.cli
}
