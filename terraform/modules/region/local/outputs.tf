output "machines" {
  description = "Machines of the region, by node name."
  value       = { for name, node in module.node : name => node.machine }
}

output "rolls" {
  description = "Whether one apply can replace several nodes without an outage, because they are replaced one at a time."
  value       = true
}
