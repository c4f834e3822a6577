locals {
  # Only the fleet knows certificates that nodes made themselves, and what settings make of the map.
  map = [module.plan, module.operate.served][var.acme != null && var.derp_map == null ? 0 : 1]
}

output "nodes" {
  description = "Name, addresses and machine of each node, and the digest of its first-boot data. A change of the digest replaces the machine, unless only `birth.ssh_keys` has changed."
  value       = { for name, machine in local.machines : name => { fqdn = machine.fqdn, machine = machine.id, first_boot = machine.first_boot, ipv4 = machine.public_ipv4, ipv6 = machine.public_ipv6 } }
}

output "dns_records" {
  description = "DNS records of the fleet, to publish in an external zone."
  value       = module.plan.dns_records
}

output "derp_map_json" {
  description = "DERP map of the fleet, as JSON."
  value       = local.map.derp_map_json
}

output "tailscale_policy" {
  description = "DERP map as a JSON fragment of a tailnet policy file."
  value       = local.map.tailscale_policy
}

output "headscale_yaml" {
  description = "DERP map as a YAML file for Headscale's `derp.paths`."
  value       = local.map.headscale_yaml
}

output "drift" {
  description = "Input of the module `drift`. It has no secret, and is marked sensitive only because it is long."
  value       = module.operate.drift
  sensitive   = true
}
