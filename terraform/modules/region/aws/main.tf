# A region of machines at AWS, in a small network of their own. Every node is a call of ./node, so that each can be replaced on its own. What machines refer to
# here never changes: the rules of the security group and the routes are resources of their own.

locals {
  name     = "${var.fleet.name}-${var.code}"
  location = var.region.location
  ports    = var.fleet.ports

  # Who may reach which port before `peering` is there: a machine is enrolled as a part of being made.
  guarded = { 22 = distinct(concat(var.operator.cidrs, var.settings.ssh_cidrs)), (local.ports.internal) = var.operator.cidrs }

  # Only other nodes and operators use the others, so `peering` opens them.
  private = ["operator", "metrics"]
  public = merge(
    { derp = { port = local.ports.https, protocol = "tcp" }, plain_http = { port = local.ports.http, protocol = "tcp" }, stun = { port = local.ports.stun, protocol = "udp" } },
    { for name, listener in var.fleet.listeners : name => listener if !contains(local.private, name) },
  )
  rules = merge(
    { for name, rule in local.public : "${name}/v4" => merge(rule, { v4 = "0.0.0.0/0", v6 = null }) },
    { for name, rule in local.public : "${name}/v6" => merge(rule, { v4 = null, v6 = "::/0" }) },
    merge([for port, cidrs in local.guarded : { for cidr in cidrs : "${port}/${cidr}" => {
      port = tonumber(port), protocol = "tcp", v4 = strcontains(cidr, ":") ? null : cidr, v6 = strcontains(cidr, ":") ? cidr : null
    } }]...),
  )
}

resource "aws_vpc" "network" {
  region                           = local.location
  cidr_block                       = var.settings.network
  assign_generated_ipv6_cidr_block = true
  tags                             = { Name = local.name }
}

resource "aws_subnet" "zone" {
  for_each = { for number, letter in local.zones : letter => number }

  region            = local.location
  vpc_id            = aws_vpc.network.id
  availability_zone = "${local.location}${each.key}"
  cidr_block        = cidrsubnet(var.settings.network, 3, each.value)
  ipv6_cidr_block   = cidrsubnet(aws_vpc.network.ipv6_cidr_block, 8, each.value)
  tags              = { Name = "${local.name}-${each.key}" }

  # Public addresses need it.
  depends_on = [aws_internet_gateway.out]

  lifecycle {
    precondition {
      condition     = length(local.offered_zones) == 0 || contains(local.offered_zones, each.key)
      error_message = "This account has no zone ${each.key} in ${local.location}. Choose `zones` from: ${join(", ", local.offered_zones)}."
    }
  }
}

resource "aws_internet_gateway" "out" {
  region = local.location
  vpc_id = aws_vpc.network.id
  tags   = { Name = local.name }
}

resource "aws_route" "v4" {
  region                 = local.location
  route_table_id         = aws_vpc.network.main_route_table_id
  destination_cidr_block = "0.0.0.0/0"
  gateway_id             = aws_internet_gateway.out.id
}

resource "aws_route" "v6" {
  region                      = local.location
  route_table_id              = aws_vpc.network.main_route_table_id
  destination_ipv6_cidr_block = "::/0"
  gateway_id                  = aws_internet_gateway.out.id
}

resource "aws_security_group" "node" {
  region      = local.location
  name        = local.name
  description = "Relay nodes"
  vpc_id      = aws_vpc.network.id
  tags        = { Name = local.name }
}

resource "aws_vpc_security_group_ingress_rule" "public" {
  for_each = local.rules

  region            = local.location
  security_group_id = aws_security_group.node.id
  description       = each.key
  ip_protocol       = each.value.protocol
  from_port         = each.value.port
  to_port           = each.value.port
  cidr_ipv4         = each.value.v4
  cidr_ipv6         = each.value.v6
}

resource "aws_vpc_security_group_ingress_rule" "icmp" {
  region            = local.location
  security_group_id = aws_security_group.node.id
  description       = "path MTU and ping"
  ip_protocol       = "icmp"
  from_port         = -1
  to_port           = -1
  cidr_ipv4         = "0.0.0.0/0"
}

resource "aws_vpc_security_group_ingress_rule" "icmpv6" {
  region            = local.location
  security_group_id = aws_security_group.node.id
  description       = "path MTU and ping"
  ip_protocol       = "icmpv6"
  from_port         = -1
  to_port           = -1
  cidr_ipv6         = "::/0"
}

resource "aws_vpc_security_group_egress_rule" "v4" {
  region            = local.location
  security_group_id = aws_security_group.node.id
  ip_protocol       = "-1"
  cidr_ipv4         = "0.0.0.0/0"
}

resource "aws_vpc_security_group_egress_rule" "v6" {
  region            = local.location
  security_group_id = aws_security_group.node.id
  ip_protocol       = "-1"
  cidr_ipv6         = "::/0"
}

module "node" {
  source   = "./node"
  for_each = var.nodes

  fleet             = var.fleet
  name              = each.key
  node              = each.value
  births            = [for birth in [try(var.region.births[each.key], null), var.fleet.birth] : birth if birth != null]
  region            = var.region
  subnet_id         = aws_subnet.zone[local.zones[(each.value.ordinal - 1) % length(local.zones)]].id
  security_group_id = aws_security_group.node.id
  settings          = var.settings
  offer             = local.offer
  operator          = var.operator
  cli               = var.cli
}
