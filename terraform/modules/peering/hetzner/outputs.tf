output "firewall" {
  description = "Name of the firewall."
  value       = hcloud_firewall.peers.name
}
