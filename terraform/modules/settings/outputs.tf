output "regions" {
  description = "Settings of every region by code, with the merged `config`."
  value       = { for code, settings in var.regions : code => merge(settings, { config = local.configs[code] }) }
}
