output "derp_map_json" {
  description = "The DERP map: what clients know the nodes by."
  value       = module.operate.served.derp_map_json
}

output "tailscale_policy" {
  description = "The same as a part of a tailnet's policy file, JSON."
  value       = module.operate.served.tailscale_policy
}

output "headscale_yaml" {
  description = "The same as a file for Headscale's `derp.paths`."
  value       = module.operate.served.headscale_yaml
}

output "nodes" {
  description = "The release that each node runs, by the node's name."
  value       = module.operate.releases
}

output "listeners" {
  description = "What every node listens on: port and protocol by the listener's name. Firewalls open these, mesh among the nodes alone."
  value       = module.topology.listeners
}

output "status_file" {
  description = "The fleet's status as JSON, as of the last apply."
  value       = module.operate.status_file
}
