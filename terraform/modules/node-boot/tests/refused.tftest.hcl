variables {
  name = "fra-1"
  node = { region = "fra", derp_region_id = 901, fqdn = "fra-1.relay.example.net", birth = { generation = 1 } }
  births = [{ release = { version = "1.0.0", artifacts = { linux-amd64 = {
    url = "https://example.net/causeway_1.0.0_amd64.deb", sha256 = "0000000000000000000000000000000000000000000000000000000000000001"
  } } } }]
  machine = { type = "cx23", image = "debian-12" }
  nonce   = "00000000000000000000000000000000000000000000000000000000000000ff"
}

run "more_than_clouds_take" {
  command = plan

  variables {
    births = [{ ssh_keys = [format("ssh-rsa AAAA%012000d", 1)] }, { release = { version = "1.0.0", artifacts = { linux-amd64 = {
      url = "https://example.net/causeway_1.0.0_amd64.deb", sha256 = "0000000000000000000000000000000000000000000000000000000000000001"
    } } } }]
  }

  expect_failures = [output.user_data]
}

run "a_machine_without_a_release_for_it" {
  command = plan

  variables {
    machine = { type = "cax11", image = "debian-12", arch = "arm64" }
  }

  expect_failures = [var.machine]
}

run "a_release_without_a_digest" {
  command = plan

  variables {
    node   = { region = "fra", derp_region_id = 901, fqdn = "fra-1.relay.example.net", birth = { generation = 1 } }
    births = [{ release = { version = "1.0.0", artifacts = { linux-amd64 = { url = "https://example.net/causeway_1.0.0_amd64.deb", sha256 = "" } } } }]
  }

  expect_failures = [var.births]
}

run "a_template_that_there_is_not" {
  command = plan

  variables {
    node = { region = "fra", derp_region_id = 901, fqdn = "fra-1.relay.example.net", birth = { generation = 1 } }
    births = [{ boot = 2, release = { version = "1.0.0", artifacts = { linux-amd64 = {
      url = "https://example.net/causeway_1.0.0_amd64.deb", sha256 = "0000000000000000000000000000000000000000000000000000000000000001"
    } } } }]
  }

  expect_failures = [var.births]
}

run "another_format" {
  command = plan

  variables {
    format = "ignition"
  }

  expect_failures = [var.format]
}

run "a_key_that_is_no_public_one" {
  command = plan

  variables {
    births = [{ ssh_keys = ["~/.ssh/id_ed25519.pub"] }, { release = { version = "1.0.0", artifacts = { linux-amd64 = {
      url = "https://example.net/causeway_1.0.0_amd64.deb", sha256 = "0000000000000000000000000000000000000000000000000000000000000001"
    } } } }]
  }

  expect_failures = [var.births]
}
