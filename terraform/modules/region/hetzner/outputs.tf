output "machines" {
  description = "Machines of the region, by node name."
  value       = { for name, node in module.node : name => node.machine }
}

output "ssh" {
  description = "SSH access and desired state of each machine, by node name, for `operate`."
  value       = { for name, node in module.node : name => node.ssh }
}

output "attach" {
  description = "Attachment point for `peering/hetzner`, which opens the mesh and operator ports."
  value       = { name = "${var.fleet.name}-${var.code}", selector = "causeway-fleet=${var.fleet.name},causeway-region=${var.code}" }
}

output "rolls" {
  description = "Whether one apply can replace several machines without an outage, because they are replaced one at a time."
  value       = true
}
