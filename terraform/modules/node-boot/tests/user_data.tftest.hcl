variables {
  name = "fra-1"
  node = { region = "fra", derp_region_id = 901, fqdn = "fra-1.relay.example.net", birth = { generation = 1 } }
  births = [{ ssh_keys = ["ssh-ed25519 AAAAC3 laptop\r\n"], release = { version = "1.0.0", artifacts = { linux-amd64 = {
    url = "https://example.net/causeway_1.0.0_amd64.deb", sha256 = "0000000000000000000000000000000000000000000000000000000000000001"
  } } } }]
  machine = { type = "cx23", image = "debian-12" }
  nonce   = "00000000000000000000000000000000000000000000000000000000000000ff"
}

# If this fails, every machine that was born with template 1 would be replaced: publish a template 2 instead.
run "what_template_1_writes_never_changes" {
  command = apply

  assert {
    condition     = sha256(output.user_data) == "37fc8ad09dbc563d72669224b71d8b6fe91e43ee5aadcc8f0cf1db2e8a5ac7a7"
    error_message = "another text, with the digest ${sha256(output.user_data)}:\n${output.user_data}"
  }
}

run "a_machine_is_told_who_it_is" {
  command = plan

  assert {
    condition     = output.files["/etc/causeway/born.toml"].content == <<-EOT
      # Enough to wait for the mesh key. The whole configuration comes before that does.
      name = "fra-1"
      data_dir = "/var/lib/causeway"
      enrolment.nonce_file = "/etc/causeway/nonce"
      region.id = 901
      region.code = "fra"
      advertise.host_name = "fra-1.relay.example.net"
      tls.self_signed = true
    EOT
    error_message = "wrong configuration:\n${output.files["/etc/causeway/born.toml"].content}"
  }
  assert {
    condition     = output.files["/etc/causeway/nonce"].mode == "0600" && startswith(output.user_data, "#cloud-config\n# fra-1, generation 1: cx23 with debian-12\n")
    error_message = "wrong first-boot data:\n${output.user_data}"
  }
  assert {
    condition     = output.bytes == length(output.user_data) && jsonencode(yamldecode(output.user_data).write_files[*].path) == jsonencode(keys(output.files))
    error_message = "it has ${output.bytes} bytes"
  }
}

run "another_type_or_image_is_another_text" {
  command = plan

  variables {
    machine = { type = "cx33", image = "debian-13" }
  }

  assert {
    condition     = startswith(output.user_data, "#cloud-config\n# fra-1, generation 1: cx33 with debian-13\n")
    error_message = "wrong first line:\n${output.user_data}"
  }
}

run "an_archive_is_unpacked_where_there_is_no_cloud_init" {
  command = plan

  variables {
    format  = "files"
    machine = { type = "cax11", image = "debian-12", arch = "arm64" }
    node    = { region = "fra", derp_region_id = 901, fqdn = "fra-1.relay.example.net", birth = { generation = 1 } }
    births = [{ release = { version = "1.0.0", artifacts = { linux-arm64 = {
      url = "https://example.net/causeway.tar.gz", sha256 = "0000000000000000000000000000000000000000000000000000000000000001"
    } } } }]
  }

  assert {
    condition     = output.user_data == null && strcontains(output.files["/etc/causeway/install"].content, "\ntar --extract --file=\"$release\" --directory=/\n")
    error_message = "wrong files: ${jsonencode(keys(output.files))}"
  }
}

run "a_machine_of_the_former_defaults_keeps_its_text" {
  command = plan

  variables {
    before = run.what_template_1_writes_never_changes

    machine = { type = null, image = null, former_type = "cx23", former_image = "debian-12" }
  }

  assert {
    condition     = output.user_data == var.before.user_data
    error_message = "another text:\n${output.user_data}"
  }
}

# If this fails, every machine that booted without a release would be replaced.
run "the_text_without_a_release_never_changes" {
  command = plan

  variables {
    births  = [{ ssh_keys = ["ssh-ed25519 AAAAC3 laptop"] }]
    machine = { type = null, image = null, former_type = "cx23", former_image = "debian-12" }
  }

  assert {
    condition     = sha256(output.user_data) == "704001c03a58f26e275113673748d775252580d057720c784ce1470ade6e8592" && !strcontains(output.user_data, "/etc/causeway/install")
    error_message = "another text, with the digest ${sha256(output.user_data)}:\n${output.user_data}"
  }
}
