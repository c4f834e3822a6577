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
}
