output "machines" {
  description = "Machines of the region, by node name."
  value = { for name, node in var.nodes : name => {
    region         = node.region
    ordinal        = node.ordinal
    derp_region_id = node.derp_region_id
    fqdn           = node.fqdn
    voter          = node.voter
    id             = "${name} ${node.birth.generation}"
    public_ipv4    = local.addresses[name]
    public_ipv6    = null
    internal       = "${local.addresses[name]}:${var.fleet.ports.internal}"
  } }
}

output "local" {
  description = "Desired state of each node, by node name, for `operate`."
  value       = { for name, node in var.nodes : name => { node = jsonencode({ generation = node.birth.generation, config = local.configs[name] }) } }
}
