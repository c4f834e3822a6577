# Where the machines are, for those who publish it, let it in, or hand it to clients.

locals {
  # By record type. A region that is not made yet has addresses that are not known, and its names all the same.
  addresses = { for name, machine in var.machines : name => {
    for type, address in { A = machine.public_ipv4, AAAA = machine.public_ipv6 } : type => address if address != null
  } }
  node_records = merge([for name, machine in var.machines : {
    for type, address in local.addresses[name] : "${name}/${type}" => { name = machine.fqdn, type = type, ttl = 300, values = [address] }
  }]...)

  # Names of many machines: of each region, and of all, where new nodes find the others.
  groups = merge(
    { for code in keys(var.regions) : code => [for node in local.ordered[code] : node.name] },
    { peers = sort(keys(var.machines)) },
  )
  group_records = merge([for group, names in local.groups : {
    for type in ["A", "AAAA"] : "${group}/${type}" => {
      name = "${group}.${var.fleet.domain}", type = type, ttl = 60, values = [for name in names : local.addresses[name][type] if contains(keys(local.addresses[name]), type)]
    } if anytrue([for name in names : contains(keys(local.addresses[name]), type)])
  }]...)

  # Packets of a machine come from its public addresses.
  peer_cidrs = flatten([for name in sort(keys(var.machines)) : [
    for type, address in local.addresses[name] : type == "A" ? "${address}/32" : "${address}/128"
  ]])

  # Headscale knows the fields in lower case, and ids as numbers alone, which JSON has not as keys.
  headscale_unescaped = templatefile("${path.module}/headscale.yaml.tftpl", { regions = {
    for id, region in local.derp_map.Regions : id => {
      for field, value in region : lower(field) => field == "Nodes" ? jsonencode([for node in value : { for field, value in node : lower(field) => value }]) : jsonencode(value)
    }
  } })

  # jsonencode() leaves these characters as they are, and YAML forbids them.
  yaml_escapes = { for code in concat(range(127, 160), [65534, 65535]) : jsondecode(format("\"\\u%04x\"", code)) => format("\\u%04x", code) }
  headscale    = join("", [for part in regexall("[ -~\\n]+|.", local.headscale_unescaped) : lookup(local.yaml_escapes, part, part)])
}
