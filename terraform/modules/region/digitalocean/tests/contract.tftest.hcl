# With a provider that makes nothing: what other modules rely on.

mock_provider "digitalocean" {
  mock_resource "digitalocean_droplet" {
    defaults = { id = "11", ipv4_address = "192.0.2.7", ipv6_address = "2001:db8:7::1" }
  }
}

variables {
  fleet = {
    name = "test", domain = "relay.example.net", listeners = { operator = { port = 7444 }, tx3 = { port = 7000 }, quicpipe = { port = 7445, protocol = "udp" } }
    birth = { ssh_keys = ["ssh-ed25519 AAAAC3"], release = { version = "1.0.0", artifacts = { linux-amd64 = {
      url = "https://example.net/causeway_1.0.0_amd64.deb", sha256 = "0000000000000000000000000000000000000000000000000000000000000001"
    } } } }
  }
  code     = "fra"
  region   = { title = "Somewhere", target = "digitalocean", location = "fra1" }
  operator = { cidrs = ["198.51.100.1/32"], mesh_key_file = "mesh.key", state_dir = ".fleet" }
  cli      = { path = "true" }
  nodes = { for ordinal in [1, 2, 11] : "fra-${ordinal}" => {
    region = "fra", ordinal = ordinal, derp_region_id = 901, fqdn = "fra-${ordinal}.relay.example.net", voter = ordinal == 1
    birth  = { generation = 1 }
  } }
}

# The plans that need an empty state come before the first apply.
run "a_missing_size_or_image_is_reported_with_the_choices" {
  command = plan

  variables {
    nodes    = {}
    settings = { image = "debian-12-x64", size = "s-1vcpu-3gb" }
  }

  override_data {
    target = data.digitalocean_regions.all
    values = { regions = [{ slug = "fra1", available = true, sizes = ["s-1vcpu-1gb", "s-1vcpu-2gb"] }] }
  }
  override_data {
    target = data.digitalocean_images.all
    values = { images = [{ id = 7, slug = "debian-13-x64", distribution = "Debian", regions = ["fra1"] }] }
  }

  assert {
    condition     = can(regex("s-1vcpu-3gb.*: s-1vcpu-1gb, s-1vcpu-2gb\\..*debian-12-x64.*: debian-13-x64\\.", join(" ", local.offer.problems)))
    error_message = "wrong problems: ${jsonencode(local.offer.problems)}"
  }
}

run "machines_follow_the_contract" {
  assert {
    condition     = jsonencode(keys(output.machines)) == jsonencode(keys(var.nodes)) && jsonencode(keys(output.ssh)) == jsonencode(keys(var.nodes))
    error_message = "other machines than nodes: ${jsonencode(keys(output.machines))}"
  }
  assert {
    condition = jsonencode({ for field, value in output.machines["fra-1"] : field => value if field != "first_boot" }) == jsonencode({
      region      = "fra", ordinal = 1, derp_region_id = 901, fqdn = "fra-1.relay.example.net", voter = true, id = "11"
      public_ipv4 = "192.0.2.7", public_ipv6 = "2001:db8:7::1", internal = "192.0.2.7:7443"
    })
    error_message = "wrong machine: ${jsonencode(output.machines["fra-1"])}"
  }
  assert {
    condition     = alltrue([for way in output.ssh : jsondecode(way.node).enrol_at == "192.0.2.7:7443" && jsondecode(way.node).config.region.name == "Somewhere"])
    error_message = "wrong nodes: ${jsonencode(output.ssh)}"
  }
  assert {
    condition     = !output.rolls
    error_message = "addresses change, so machines are replaced one at a time"
  }
}

run "the_firewall_opens_what_is_for_everybody" {
  assert {
    condition = jsonencode(sort([for rule in digitalocean_firewall.public.inbound_rule : "${rule.protocol} ${rule.port_range == null ? "" : rule.port_range}" if contains(rule.source_addresses, "::/0")])) == jsonencode(
      ["icmp ", "tcp 443", "tcp 7000", "tcp 80", "udp 3478", "udp 7445"]
    )
    error_message = "open are ${jsonencode(digitalocean_firewall.public.inbound_rule)}"
  }
}

run "ssh_is_for_the_operator_and_whom_the_settings_say" {
  variables {
    settings = { ssh_cidrs = ["198.51.100.7/32"] }
  }

  assert {
    condition     = jsonencode([for rule in digitalocean_firewall.public.inbound_rule : rule.source_addresses if rule.port_range == "22"]) == jsonencode([["198.51.100.1/32", "198.51.100.7/32"]])
    error_message = "open are ${jsonencode(digitalocean_firewall.public.inbound_rule)}"
  }
}

run "another_target_is_refused" {
  command = plan

  variables {
    region = { title = "Somewhere", target = "aws", location = "eu-central-1" }
  }

  expect_failures = [var.region]
}
