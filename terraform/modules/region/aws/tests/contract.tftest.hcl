# With a provider that makes nothing: what other modules rely on.

mock_provider "aws" {
  mock_data "aws_ami_ids" {
    defaults = { ids = ["ami-0123456789abcdef0"] }
  }
  mock_resource "aws_vpc" {
    defaults = { ipv6_cidr_block = "2001:db8:7::/56" }
  }
  mock_resource "aws_network_interface" {
    defaults = { ipv6_addresses = ["2001:db8:7::1"] }
  }
  mock_resource "aws_eip" {
    defaults = { public_ip = "192.0.2.7" }
  }
  mock_resource "aws_instance" {
    defaults = { id = "11" }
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
  region   = { title = "Somewhere", target = "aws", location = "eu-central-1" }
  operator = { cidrs = ["198.51.100.1/32"], mesh_key_file = "mesh.key", state_dir = ".fleet" }
  cli      = { path = "true" }
  settings = { image = "ami-0123456789abcdef0" }
  nodes = { for ordinal in [1, 2, 11] : "fra-${ordinal}" => {
    region = "fra", ordinal = ordinal, derp_region_id = 901, fqdn = "fra-${ordinal}.relay.example.net", voter = ordinal == 1
    birth  = { generation = 1 }
  } }
}

# The plans that need an empty state come before the first apply.
run "the_defaults_follow_what_the_account_has" {
  command = plan

  variables {
    region   = { title = "Tokyo", target = "aws", location = "ap-northeast-1" }
    settings = {}
  }

  override_data {
    target = data.aws_availability_zones.offered
    values = { names = ["ap-northeast-1a", "ap-northeast-1c", "ap-northeast-1d"] }
  }

  assert {
    condition     = jsonencode(keys(aws_subnet.zone)) == jsonencode(["a", "c"]) && local.offer.image == "ami-0123456789abcdef0"
    error_message = "the zones are ${jsonencode(keys(aws_subnet.zone))}, and the offer is ${jsonencode(local.offer)}"
  }
}

run "a_zone_that_the_account_lacks_is_refused" {
  command = plan

  variables {
    region   = { title = "Tokyo", target = "aws", location = "ap-northeast-1" }
    settings = { zones = ["b"] }
  }

  override_data {
    target = data.aws_availability_zones.offered
    values = { names = ["ap-northeast-1a", "ap-northeast-1c"] }
  }

  expect_failures = [aws_subnet.zone]
}

run "a_missing_type_or_image_is_reported_with_the_choices" {
  command = plan

  variables {
    nodes    = {}
    settings = { image = "ami-0000000000000dead", instance_type = "t3.mircro" }
  }

  override_data {
    target = data.aws_ec2_instance_type_offerings.offered
    values = { instance_types = ["t3.micro", "t3.small", "m5.large"] }
  }
  override_data {
    target = data.aws_ami_ids.named
    values = { ids = [] }
  }

  assert {
    condition     = can(regex("t3.mircro is not offered in eu-central-1a.*: t3.micro, t3.small\\..*ami-0000000000000dead.*ami-0123456789abcdef0", join(" ", local.offer.problems)))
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
    condition     = output.rolls && aws_subnet.zone["b"].cidr_block == "10.90.0.32/27" && aws_subnet.zone["b"].ipv6_cidr_block == "2001:db8:7:1::/64"
    error_message = "wrong subnets: ${jsonencode(aws_subnet.zone)}"
  }
}

run "the_firewall_opens_what_is_for_everybody" {
  assert {
    condition = jsonencode([for rule in values(aws_vpc_security_group_ingress_rule.public) : "${rule.ip_protocol} ${rule.from_port}" if rule.cidr_ipv4 == "0.0.0.0/0"]) == jsonencode(
      ["tcp 443", "tcp 80", "udp 7445", "udp 3478", "tcp 7000"]
    )
    error_message = "open are ${jsonencode(aws_vpc_security_group_ingress_rule.public)}"
  }
}

run "ssh_is_for_the_operator_and_whom_the_settings_say" {
  variables {
    settings = { image = "ami-0123456789abcdef0", ssh_cidrs = ["198.51.100.7/32"] }
  }

  assert {
    condition     = jsonencode([for rule in values(aws_vpc_security_group_ingress_rule.public) : rule.cidr_ipv4 if rule.from_port == 22]) == jsonencode(["198.51.100.1/32", "198.51.100.7/32"])
    error_message = "open are ${jsonencode(aws_vpc_security_group_ingress_rule.public)}"
  }
}

run "an_image_that_changes_by_itself_is_refused" {
  command = plan

  variables {
    settings = { image = "debian-12" }
  }

  expect_failures = [var.settings]
}

run "another_target_is_refused" {
  command = plan

  variables {
    region = { title = "Somewhere", target = "hetzner", location = "nbg1" }
  }

  expect_failures = [var.region]
}
