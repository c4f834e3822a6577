output "values" {
  description = "The variables by name, with their types and defaults."
  value       = merge(module.typed.values, { regions = local.regions })

  precondition {
    condition     = length(local.unknown) == 0
    error_message = "Unknown attribute: ${join(", ", local.unknown)}. The known ones are in modules/inputs/typed/main.tf."
  }

  precondition {
    condition     = !can(regex("verify_url\\W+http[^\"]*\\?", jsonencode(local.places)))
    error_message = "config: a `verify_url` has a query, whose token would be in the plan. Move it to the file of `policy`."
  }
}

output "overrides" {
  description = "The `release` and the further `configs` that are given for each node's region and host, by node name."
  value = { for name, places in local.places : name => {
    release = try(module.release[name].release, null)
    configs = [for place in places : place.config if try(place.config, null) != null]
  } }
}
