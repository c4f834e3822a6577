output "regions" {
  description = "Settings of every region by code, with the merged `config`."
  value       = { for code, settings in var.regions : code => merge(settings, { config = local.configs[code] }) }

  precondition {
    condition     = length(local.undecided) == 0
    error_message = "Nothing says who may use the relays in ${join(", ", local.undecided)}. To admit only your clients, set `headscale` or `policy`; with only named networks in `config`, add `default_network = false`. To admit everybody, set `config = { admission = { open = true } }`."
  }

  precondition {
    condition     = !local.has_url_query
    error_message = "config: a `verify_url` has a query, whose token would be in the plan and the state. Move it to the file of `policy`."
  }
}
