output "machines" {
  description = "Machines of the region, by node name."
  value       = { for name, node in module.node : name => node.machine }
}

output "ssh" {
  description = "SSH access and desired state of each machine, by node name, for `operate`."
  value       = { for name, node in module.node : name => node.ssh }
}

output "attach" {
  description = "Attachment point for `peering/digitalocean`, which opens the mesh and operator ports."
  value       = { name = "${var.fleet.name}-${var.code}", tag = digitalocean_tag.region.name }
}

output "rolls" {
  description = "Whether one apply can replace several machines without an outage. It cannot here: a new machine has a new address, and DNS and the firewalls are updated only after all machines are created. Replace one at a time."
  value       = false
}
