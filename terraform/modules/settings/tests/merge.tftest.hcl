run "a_regional_setting_keeps_those_of_the_fleet" {
  command = plan
  variables {
    config = {
      admission = { default_network = false, networks = [{ name = "acme" }] }
      limits    = { connections = 5, egress_billing_day = 1 }
      tls       = { acme = { contact = "ops@example.net" } }
      discovery = { dns = ["a"] }
    }
    regions = {
      nbg = {}
      hel = { image = "x", config = { limits = { connections = 9 }, tls = { acme = { directory = "d" } }, discovery = { dns = ["b"] } } }
    }
  }
  assert {
    condition = jsonencode(output.regions) == jsonencode({
      nbg = { config = var.config }
      hel = { image = "x", config = {
        admission = var.config.admission
        limits    = { connections = 9, egress_billing_day = 1 }
        tls       = { acme = { contact = "ops@example.net", directory = "d" } }
        discovery = { dns = ["b"] }
      } }
    })
    error_message = "wrong settings: ${jsonencode(output.regions)}"
  }
}

run "no_region_can_opt_out_of_the_policy" {
  command = plan
  variables {
    require_policy = true
    regions        = { nbg = { config = null }, ash = { config = { admission = null } }, hel = { config = { admission = { require_policy = false } } } }
  }
  assert {
    condition     = alltrue(values(output.regions)[*].config.admission.require_policy)
    error_message = "wrong settings: ${jsonencode(output.regions)}"
  }
}

run "a_choice_is_not_changed" {
  command = plan
  variables {
    regions = {
      nbg = { config = { admission = { open = true } } }
      hel = { config = { admission = { sources = ["deny_file", "verify_url"], verify_url = "https://hs.example.net/verify" } } }
      ash = { config = { admission = { require_policy = true } } }
    }
  }
  assert {
    condition     = jsonencode(output.regions) == jsonencode(var.regions)
    error_message = "wrong settings: ${jsonencode(output.regions)}"
  }
}

run "one_region_without_a_choice_is_refused" {
  command = plan
  variables {
    regions = { nbg = { config = { admission = { open = true } } }, hel = { config = { discovery = null } } }
  }
  expect_failures = [output.regions]
}

run "a_deny_list_and_named_networks_are_no_choice" {
  command = plan
  variables {
    config  = { admission = { open = false, sources = ["deny_file"], deny_file = "deny", networks = [{ name = "acme" }] } }
    regions = { nbg = {} }
  }
  expect_failures = [output.regions]
}

run "the_query_of_a_verify_url_is_refused" {
  command = plan
  variables {
    regions = { nbg = { config = { admission = { open = true, networks = [{ name = "acme", verify_url = "https://hs.example.net/verify?token" }] } } } }
  }
  expect_failures = [output.regions]
}
