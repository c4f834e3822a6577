# With providers that make nothing.

mock_provider "causeway" {
  mock_resource "causeway_fleet" {
    defaults = { failure = "" }
  }
}

mock_provider "digitalocean" {
  mock_resource "digitalocean_droplet" {
    defaults = { ipv4_address = "192.0.2.7", ipv6_address = "2001:db8:7::1" }
  }
}

variables {
  fleet          = { name = "test", domain = "relay.example.net" }
  acme           = { contact = "ops@example.net" }
  zone           = "example.net"
  headscale      = { url = "https://hs.example.net" }
  operator_cidrs = ["198.51.100.7/32"]
  cli            = { path = "true" }
  mesh_key_file  = "versions.tf" # Only its digest is looked at.
  state_dir      = ".terraform"
  birth = { ssh_keys = ["ssh-ed25519 AAAAC3"], release = { version = "1.0.0", artifacts = { linux-amd64 = {
    url = "https://example.net/causeway_1.0.0_amd64.deb", sha256 = "0000000000000000000000000000000000000000000000000000000000000001"
  } } } }
}

run "a_fleet" {
  assert {
    condition     = length(output.nodes) == 3 && length(output.dns_records) == 14
    error_message = "wrong fleet: ${jsonencode(output.dns_records)}"
  }
  assert {
    condition     = length(jsondecode(output.tailscale_policy).derpMap.Regions) == 3 && length(yamldecode(output.headscale_yaml).regions) == 3
    error_message = "wrong map: ${output.tailscale_policy}"
  }
}

run "another_region_touches_no_machine" {
  variables {
    before = run.a_fleet

    # Nor do a listener, a release, a policy and a configuration.
    policy   = "policy.toml"
    config   = { limits = { connections = 5 } }
    machines = { new = { config = { limits = { egress_billing_day = 2 } } } }
    fleet    = { name = "test", domain = "relay.example.net", listeners = { tx3 = { port = 7000 } } }
    release  = { version = "2.0.0", source = "causeway.deb", sha256 = "02" }
    regions = {
      fra = { derp_region_id = 901, title = "fra", location = "fra1", nodes = 1, voters = 1 }
      nyc = { derp_region_id = 902, title = "nyc", location = "nyc3", nodes = 1, voters = 1 }
      sgp = { derp_region_id = 903, title = "sgp", location = "sgp1", nodes = 1, voters = 1 }
      new = { derp_region_id = 904, title = "new", location = "ams3", nodes = 2, voters = 0 }
    }
  }

  assert {
    condition     = length(output.nodes) == 5 && alltrue([for name, node in var.before.nodes : output.nodes[name].first_boot == node.first_boot])
    error_message = "machines were made anew: ${jsonencode([var.before.nodes, output.nodes])}"
  }
  assert {
    condition = alltrue([
      for name, ssh in merge(values(module.region)[*].ssh...) :
      jsondecode(ssh.node).config.admission.require_policy && length(jsondecode(ssh.node).config.limits) == (startswith(name, "new") ? 2 : 1)
    ])
    error_message = "a node lacks the policy or a limit"
  }
}

run "a_raised_generation_replaces_one_machine" {
  variables {
    before = run.another_region_touches_no_machine

    regions = {
      fra = { derp_region_id = 901, title = "fra", location = "fra1", nodes = 1, voters = 1, births = { "fra-1" = { generation = 2 } } }
      nyc = { derp_region_id = 902, title = "nyc", location = "nyc3", nodes = 1, voters = 1 }
      sgp = { derp_region_id = 903, title = "sgp", location = "sgp1", nodes = 1, voters = 1 }
      new = { derp_region_id = 904, title = "new", location = "ams3", nodes = 2, voters = 0 }
    }
  }

  assert {
    condition     = jsonencode([for name, node in var.before.nodes : name if output.nodes[name].first_boot != node.first_boot]) == jsonencode(["fra-1"])
    error_message = "other machines were made anew: ${jsonencode([var.before.nodes, output.nodes])}"
  }
}
