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

run "a_pattern_stands_for_the_file_that_matches" {
  command = plan

  variables {
    release = { source = "tests/packages/causeway_*_amd64.deb" }
  }

  assert {
    condition = output.release == {
      source  = "tests/packages/causeway_0.2.0+20261224.1530.8ab36a1_amd64.deb"
      version = "0.2.0+8ab36a1"
      sha256  = filesha256("tests/packages/causeway_0.2.0+20261224.1530.8ab36a1_amd64.deb")
    }
    error_message = "wrong release: ${jsonencode(output.release)}"
  }
}

run "a_pattern_without_a_directory_gets_none" {
  command = plan

  variables {
    release = { source = "vers*.tf", version = "1.0.0" }
  }

  assert {
    condition     = output.release.source == "versions.tf"
    error_message = "wrong release: ${jsonencode(output.release)}"
  }
}

run "a_pattern_keeps_its_directory_as_given" {
  command = plan

  variables {
    release = { source = "./tests/../vers*.tf", version = "1.0.0" }
  }

  assert {
    condition     = output.release.source == "./tests/../versions.tf"
    error_message = "wrong release: ${jsonencode(output.release)}"
  }
}

run "a_url_is_not_a_pattern" {
  command = plan

  variables {
    release = { source = "https://example.net/*.deb", version = "1.0.0", sha256 = "01" }
  }

  assert {
    condition     = output.release.source == "https://example.net/*.deb"
    error_message = "wrong release: ${jsonencode(output.release)}"
  }
}

run "no_release_stays_null" {
  command = plan

  variables {
    release = null
  }

  assert {
    condition     = output.release == null
    error_message = "wrong release: ${jsonencode(output.release)}"
  }
}

# With a version and a checksum, only the pattern can be the reason.
run "a_pattern_without_a_match_is_refused" {
  command = plan

  variables {
    release = { source = "tests/packages/causeway_*_riscv64.deb", version = "1.0.0", sha256 = "01" }
  }

  expect_failures = [output.release]
}

run "a_pattern_with_several_matches_is_refused" {
  command = plan

  variables {
    release = { source = "tests/packages/causeway_*.deb", version = "1.0.0", sha256 = "01" }
  }

  expect_failures = [output.release]
}
