output "config" {
  description = "Node configuration by section, without the paths that are the same on every machine."
  value       = local.config
}
