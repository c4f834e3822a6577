variables {
  target = "ssh"
  given = {
    fleet   = { name = "test", domain = "relay.example" }
    regions = { fra = { derp_region_id = 901, title = "Frankfurt", nodes = 2, config = { limits = { connections = 5 } } } }
    hosts = {
      fra-1 = { host = "192.0.2.1", host_key = "k", config = { log = { format = "json" } }, release = { source = "versions.tf", version = "2.0.0" } }
      fra-2 = { host = "192.0.2.2", host_key = "k" }
    }
  }
}

run "defaults_are_filled_in_and_a_host_follows_its_region" {
  command = plan

  assert {
    condition     = output.values.regions.fra.target == "ssh" && output.values.hosts.fra-2.user == "root" && output.values.fleet.ports.https == 443
    error_message = "a default is missing"
  }

  assert {
    condition     = length(output.overrides.fra-1.configs) == 2 && output.overrides.fra-1.release.version == "2.0.0" && output.overrides.fra-2.release == null
    error_message = "wrong overrides: ${jsonencode(output.overrides)}"
  }
}

run "a_misspelt_attribute_is_refused" {
  command = plan

  variables {
    given = {
      fleet     = { name = "test", domain = "relay.example" }
      regions   = { fra = { derp_region_id = 901, title = "Frankfurt", nodes = 1 } }
      headscale = { url = "https://hs.example", shh = { host = "hs.example", host_key = "k" } }
    }
  }

  expect_failures = [output.values]
}
