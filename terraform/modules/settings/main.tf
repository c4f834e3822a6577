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

  without_admission = [for code, config in local.configs : code if try(length(config.admission), 0) == 0]
}

check "admission_in_every_region" {
  assert {
    condition     = contains([0, length(local.configs)], length(local.without_admission))
    error_message = "Any client can relay through ${join(", ", local.without_admission)}, although other regions restrict admission. A region's entry in `machines` replaces `machines.all`: move admission to `policy`, or to the top-level `config`."
  }
}

check "admission" {
  assert {
    condition     = length(local.without_admission) < length(local.configs)
    error_message = "Anyone who finds these relays can use them, unless the fleet has a policy that Terraform does not manage. Set `headscale` or `policy`. To admit everybody without this warning, use a policy with an empty [admission] section."
  }
}
