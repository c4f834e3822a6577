mock_provider "external" {
  mock_data "external" {
    defaults = { result = { drift = "fra-1: its server is empty" } }
  }
}

run "drift_is_a_warning" {
  command = plan
  variables {
    fleet = { program = ["causeway"], applied = "1" }
  }
  expect_failures = [check.drift]

  assert {
    condition     = length(terraform_data.in_sync) == 0
    error_message = "drift plans a change by default"
  }
  assert {
    condition     = issensitive(data.external.servers.program) && !issensitive(output.drift)
    error_message = "a plan must hide the program, and show the drift"
  }
}
