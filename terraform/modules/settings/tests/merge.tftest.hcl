run "a_regional_setting_keeps_those_of_the_fleet" {
  command = plan
  variables {
    config = {
      admission = { networks = [{ name = "acme" }] }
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

run "an_open_region_is_reported_and_not_changed" {
  command = plan
  variables {
    regions = { nbg = { config = { admission = { default_network = false } } }, hel = { config = { discovery = null } } }
  }
  expect_failures = [check.admission_in_every_region]
  assert {
    condition     = jsonencode(output.regions) == jsonencode(var.regions)
    error_message = "wrong settings: ${jsonencode(output.regions)}"
  }
}

run "an_open_fleet_is_reported" {
  command = plan
  variables {
    regions = { nbg = {}, hel = {} }
  }
  expect_failures = [check.admission]
}
