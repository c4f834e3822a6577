# Pure: no resource, no provider.

locals {
  regional = { for code, settings in var.regions : code => merge({}, try(settings.config, {})) }

  # `merge` fails unless both sides have a table of that name. Tables nest two deep, as in `tls.acme`.
  merged = {
    for code, own in local.regional : code => {
      for name, section in merge(var.config, own) : name => try(
        { for key, value in merge(var.config[name], own[name]) : key => try(merge(var.config[name][key], own[name][key]), value) },
        section
      )
    }
  }

  configs = {
    for code, config in local.merged : code => merge(config, {
      for name in ["admission"] : name => merge(try(config.admission, {}), { require_policy = true }) if var.require_policy
    })
  }

  # Neither a deny list nor a named network keeps strangers out of the default network.
  undecided = [for code, config in local.configs : code if !anytrue([
    try(config.admission.open == true, false),
    try(config.admission.require_policy == true, false),
    try(config.admission.default_network == false, false),
    try(length(setsubtract(config.admission.sources, ["deny_file"])) > 0, false),
  ])]

  has_url_query = can(regex("verify_url\\W+http[^\"]*\\?", jsonencode(local.configs)))
}
