# A machine from earlier modules gets its first tags only if it was created as it is declared.

variables {
  name       = "fra-1"
  seed       = { id = "seed", input = "checked" }
  first_plan = "2020-01-01T00:00:00Z"
  declared   = { identity = "identity", user_data = "text", account_keys = ["ann", "bob"] }
  found      = []
}

run "aws_stores_the_text" {
  command = plan

  variables {
    created = { user_data = "text", account_keys = [""] }
  }

  assert {
    condition     = output.replace == "" && !output.is_tagged
    error_message = "the machine must be kept"
  }
}

run "digitalocean_stores_hex" {
  command = plan

  variables {
    created = { user_data = "372ea08cab33e71c02c651dbc83a474d32c676ea", account_keys = null }
  }

  assert {
    condition     = output.replace == "" && !output.is_tagged
    error_message = "the machine must be kept"
  }
}

run "hetzner_stores_base64" {
  command = plan

  variables {
    created = { user_data = "Ny6gjKsz5xwCxlHbyDpHTTLGduo=", account_keys = ["ann"] }
  }

  assert {
    condition     = output.replace == "" && !output.is_tagged
    error_message = "the machine must be kept"
  }
}

run "other_first_boot_data_is_refused" {
  command = plan

  variables {
    created = { user_data = "other", account_keys = [] }
  }

  expect_failures = [output.is_tagged]
}

run "a_removed_key_is_refused" {
  command = plan

  variables {
    created = { user_data = "text", account_keys = ["eve"] }
  }

  expect_failures = [output.is_tagged]
}
