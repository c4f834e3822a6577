# Plans only: no machine is asked.

variables {
  fleet  = { name = "test", domain = "relay.example.net" }
  code   = "fra"
  region = { derp_region_id = 901, title = "Frankfurt", target = "ssh", nodes = 2, voters = 1 }
  settings = {
    release       = { version = "1.0.0", source = "/a.tar.gz", sha256 = "5891b5b522d5df086d0ff0b110fbd9d21bb4fc7163af34d08286a2e846f6be03" }
    mesh_key_file = "/mesh.key"
    hosts = {
      "fra-1" = { host = "192.0.2.1", host_key = "# 192.0.2.1:22 SSH-2.0-OpenSSH_9.2\n192.0.2.1 ssh-ed25519 AAAAC3\n" }
      "fra-2" = { host = "fra-2.example.net", port = 2222, user = "admin", host_key = "ssh-ed25519 AAAAC3", ipv6 = "2001:db8::2" }
    }
  }
  nodes = {
    "fra-1" = { region = "fra", ordinal = 1, derp_region_id = 901, fqdn = "fra-1.relay.example.net", voter = true, birth = { generation = 1 } }
    "fra-2" = { region = "fra", ordinal = 2, derp_region_id = 901, fqdn = "fra-2.relay.example.net", voter = false, birth = { generation = 1 } }
  }
}

run "machines_follow_the_contract" {
  command = plan

  assert {
    condition     = jsonencode({ for name, machine in output.machines : name => machine.internal }) == jsonencode({ "fra-1" = "192.0.2.1:7443", "fra-2" = "[2001:db8::2]:7443" })
    error_message = "wrong addresses"
  }
  assert {
    condition     = jsonencode([for machine in [for way in output.ssh : jsondecode(way.machine)] : [machine.name, machine.ssh.port, machine.ssh.user]]) == jsonencode([["fra-1", 22, "root"], ["fra-2", 2222, "admin"]])
    error_message = "wrong ways: ${jsonencode(output.ssh)}"
  }
  assert {
    condition     = jsondecode(output.ssh["fra-1"].machine).ssh.host_key == "ssh-ed25519 AAAAC3"
    error_message = "the output of ssh-keyscan was not reduced to its key"
  }
}

run "every_node_has_a_machine" {
  command = plan

  variables {
    nodes = { "fra-3" = { region = "fra", ordinal = 3, derp_region_id = 901, fqdn = "fra-3.relay.example.net", voter = false, birth = { generation = 1 } } }
  }

  expect_failures = [var.settings]
}

run "a_machine_with_a_name_needs_an_address" {
  command = plan

  variables {
    settings = {
      release       = { version = "1.0.0", source = "/a.tar.gz", sha256 = "5891b5b522d5df086d0ff0b110fbd9d21bb4fc7163af34d08286a2e846f6be03" }
      mesh_key_file = "/mesh.key"
      hosts         = { "fra-1" = { host = "fra", host_key = "ssh-ed25519 AAAAC3" }, "fra-2" = { host = "192.0.2.2", host_key = "ssh-ed25519 AAAAC3" } }
    }
  }

  expect_failures = [var.settings]
}

run "a_host_key_is_a_public_key" {
  command = plan

  variables {
    settings = {
      release       = { version = "1.0.0", source = "/a.tar.gz", sha256 = "5891b5b522d5df086d0ff0b110fbd9d21bb4fc7163af34d08286a2e846f6be03" }
      mesh_key_file = "/mesh.key"
      hosts         = { "fra-1" = { host = "192.0.2.1", host_key = "SHA256:abc" }, "fra-2" = { host = "192.0.2.2", host_key = "ssh-ed25519 AAAAC3" } }
    }
  }

  expect_failures = [var.settings]
}

run "another_target_is_refused" {
  command = plan

  variables {
    region = { derp_region_id = 901, title = "Frankfurt", target = "local", nodes = 2, voters = 1 }
  }

  expect_failures = [var.region]
}
