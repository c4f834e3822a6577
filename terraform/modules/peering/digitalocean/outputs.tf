output "firewall" {
  description = "Name of the firewall."
  value       = digitalocean_firewall.peers.name
}
