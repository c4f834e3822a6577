output "machines" {
  description = "Machines of the region, by node name."
  value       = { for name, node in module.node : name => node.machine }
}

output "ssh" {
  description = "SSH access and desired state of each machine, by node name, for `operate`."
  value       = { for name, node in module.node : name => node.ssh }
}

output "rolls" {
  description = "Whether one apply can replace several nodes without an outage, because they are replaced one at a time."
  value       = true
}
