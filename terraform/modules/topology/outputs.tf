output "nodes" {
  description = "All nodes, by name (CODE-ORDINAL)."
  value       = local.nodes
}

output "nodes_by_region" {
  description = "All nodes, grouped by region code."
  value       = local.nodes_by_region
}

output "listeners" {
  description = "Port and protocol of each node listener, by name, for firewall rules."
  value       = local.listeners
}

output "warnings" {
  description = "Warnings about a topology that is valid but risky."
  value       = local.warnings
}
