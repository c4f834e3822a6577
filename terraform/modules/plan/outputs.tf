output "derp_map_json" {
  description = "DERP map (JSON) that the fleet serves once all machines have joined."
  value       = jsonencode(local.derp_map)
}

output "voters" {
  description = "Sorted names of the Raft voters."
  value       = local.voters
}

output "digest" {
  description = "Digest of the topology. It changes whenever the DERP map or the voters change."
  value       = sha256(jsonencode([var.fleet.name, local.derp_map, local.voters]))
}

output "dns_records" {
  description = "DNS records for each node, for each region, and for `peers`, the name that new nodes use for discovery."
  value       = merge(local.node_records, local.group_records)
}

output "peer_cidrs" {
  description = "Addresses of all machines, for firewall rules that allow mesh traffic."
  value       = local.peer_cidrs
}

output "tailscale_policy" {
  description = "DERP map as a JSON fragment of a tailnet policy file. Merge it into the `acl` of the Tailscale provider."
  value       = jsonencode({ derpMap = local.derp_map })
}

output "headscale_yaml" {
  description = "DERP map as a YAML file for Headscale's `derp.paths`."
  value       = local.headscale
}
