# A region of machines at Hetzner. Every node is a call of ./node, so that each can be replaced on its own. The firewall finds the machines by their
# labels: a machine that referred to it would wait, at its replacement, for whatever else changes in the same apply.

locals {
  labels = merge(var.fleet.labels, { causeway-fleet = var.fleet.name, causeway-region = var.code })
  ports  = var.fleet.ports

  # Who may reach which port before `peering` is there: a machine is enrolled as a part of being made.
  guarded = { 22 = distinct(concat(var.operator.cidrs, var.settings.ssh_cidrs)), (local.ports.internal) = var.operator.cidrs }

  # Only other nodes and operators use the others, so `peering` opens them.
  private = ["operator", "metrics"]
  public = merge(
    { derp = { port = local.ports.https, protocol = "tcp" }, plain_http = { port = local.ports.http, protocol = "tcp" }, stun = { port = local.ports.stun, protocol = "udp" } },
    { for name, listener in var.fleet.listeners : name => listener if !contains(local.private, name) },
  )
  anywhere = ["0.0.0.0/0", "::/0"]

  # The provider takes ten machines in a group that spreads them over hosts.
  group_size = 10
  groups     = { for name, node in var.nodes : name => floor((node.ordinal - 1) / local.group_size) }
}

resource "hcloud_firewall" "public" {
  name   = "${var.fleet.name}-${var.code}-public"
  labels = local.labels

  dynamic "rule" {
    for_each = local.public
    content {
      description = rule.key
      direction   = "in"
      protocol    = rule.value.protocol
      port        = tostring(rule.value.port)
      source_ips  = local.anywhere
    }
  }

  rule {
    description = "path MTU and ping"
    direction   = "in"
    protocol    = "icmp"
    source_ips  = local.anywhere
  }

  dynamic "rule" {
    for_each = local.guarded
    content {
      description = "operators"
      direction   = "in"
      protocol    = "tcp"
      port        = rule.key
      source_ips  = rule.value
    }
  }

  apply_to {
    label_selector = "causeway-fleet=${var.fleet.name},causeway-region=${var.code}"
  }
}

# Never edited, only added: machines refer to it.
resource "hcloud_placement_group" "spread" {
  for_each = toset([for group in values(local.groups) : tostring(group)])

  name = "${var.fleet.name}-${var.code}-${each.key}"
  type = "spread"
}

module "node" {
  source   = "./node"
  for_each = var.nodes

  fleet              = var.fleet
  name               = each.key
  node               = each.value
  births             = [for birth in [try(var.region.births[each.key], null), var.fleet.birth] : birth if birth != null]
  region             = var.region
  labels             = local.labels
  placement_group_id = hcloud_placement_group.spread[tostring(local.groups[each.key])].id
  settings           = var.settings
  offer              = local.offer
  operator           = var.operator
  cli                = var.cli
}
