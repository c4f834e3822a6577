mock_provider "external" {}

variables {
  fleet         = { program = ["causeway"], applied = "1" }
  fail_on_drift = true
}

run "an_apply_without_drift_succeeds" {
  override_data {
    target = data.external.servers
    values = { result = { drift = "" } }
  }

  assert {
    condition     = terraform_data.in_sync[0].triggers_replace == ""
    error_message = "the state records drift"
  }
}

run "drift_plans_a_replacement" {
  command = plan
  override_data {
    target = data.external.servers
    values = { result = { drift = "fra-1: its server is empty" } }
  }
  expect_failures = [check.drift]

  assert {
    condition     = terraform_data.in_sync[0].triggers_replace == "fra-1: its server is empty"
    error_message = "the plan does not show the drift"
  }
}
