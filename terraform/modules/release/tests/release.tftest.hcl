run "a_local_file_needs_no_checksum" {
  command = plan

  variables {
    release = { source = "versions.tf", version = "1.0.0" }
  }

  assert {
    condition     = output.release.sha256 == filesha256("versions.tf")
    error_message = "wrong release: ${jsonencode(output.release)}"
  }
}

run "the_version_of_a_development_build_comes_from_its_name" {
  command = plan

  variables {
    release = { source = "https://example.net/causeway_0.2.0+20261224.1530.8ab36a1.dirty_linux-amd64.tar.gz", sha256 = "01" }
  }

  assert {
    condition     = output.release.version == "0.2.0+8ab36a1-dirty"
    error_message = "wrong release: ${jsonencode(output.release)}"
  }
}

run "the_version_of_a_release_comes_from_its_name" {
  command = plan

  variables {
    release = { source = "https://example.net/causeway_0.2.0_amd64.deb", sha256 = "01" }
  }

  assert {
    condition     = output.release.version == "0.2.0"
    error_message = "wrong release: ${jsonencode(output.release)}"
  }
}

run "a_missing_file_is_refused" {
  command = plan

  variables {
    release = { source = "causeway_0.2.0_amd64.deb" }
  }

  expect_failures = [output.release]
}
