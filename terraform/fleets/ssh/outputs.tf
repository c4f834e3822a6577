output "derp_map_json" {
  description = "DERP map of the fleet, as JSON."
  value       = module.operate.served.derp_map_json
}

output "tailscale_policy" {
  description = "DERP map as a JSON fragment of a tailnet policy file."
  value       = module.operate.served.tailscale_policy
}

output "headscale_yaml" {
  description = "DERP map as a YAML file for Headscale's `derp.paths`."
  value       = module.operate.served.headscale_yaml
}

output "nodes" {
  description = "Release that each node runs, by node name."
  value       = module.operate.releases
}

output "listeners" {
  description = "Port and protocol of each node listener, by name. Open these in your firewall; open the mesh port only between nodes."
  value       = module.topology.listeners
  depends_on  = [module.operate]
}

output "status_file" {
  description = "Path of the fleet's status file (JSON), in the checkout that applied the last change."
  value       = module.operate.status_file
}
