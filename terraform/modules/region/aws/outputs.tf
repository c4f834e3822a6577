output "machines" {
  description = "Machines of the region, by node name."
  value       = { for name, node in module.node : name => node.machine }
}

output "ssh" {
  description = "SSH access and desired state of each machine, by node name, for `operate`."
  value       = { for name, node in module.node : name => node.ssh }
}

output "attach" {
  description = "Attachment point for `peering/aws`, which opens the mesh and operator ports."
  value       = { name = local.name, region = local.location, security_group_id = aws_security_group.node.id }
}

output "rolls" {
  description = "Whether one apply can replace several machines without an outage, because they are replaced one at a time."
  value       = true
}
