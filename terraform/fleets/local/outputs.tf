output "derpmap_url" {
  description = "URL at which the fleet serves its DERP map."
  value       = "https://${values(local.machines)[0].public_ipv4}:${local.fleet.ports.https}/derpmap"
}

output "ca_file" {
  description = "Path of the CA certificate (PEM) that clients must trust to connect to the nodes."
  value       = "${local.state_dir}/ca.pem"
}

output "listeners" {
  description = "Port and protocol of each node listener, by name."
  value       = module.topology.listeners
  depends_on  = [module.operate]
}

output "operator_sockets" {
  description = "Operator socket of each node, for `causeway --socket`."
  value       = { for name in keys(module.topology.nodes) : name => "${local.state_dir}/${name}/operator.sock" }
}

output "status_file" {
  description = "Path of the fleet's status file (JSON), as of the last apply."
  value       = module.operate.status_file
}

output "derp_map_json" {
  description = "Expected DERP map, computed from the machines. Null if `derp_map` is set, because only the fleet can compute its effect."
  value       = var.derp_map == null ? module.plan.derp_map_json : null
}
