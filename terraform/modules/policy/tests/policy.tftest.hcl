run "every_named_file_is_in_the_digest" {
  command = plan
  variables {
    policy = "tests/policy.toml"
  }
  assert {
    condition     = output.policy.digest == sha256(jsonencode([file(var.policy), concat([""], [for _ in range(4) : filesha256("tests/keys")])]))
    error_message = "wrong files: ${jsonencode(local.names)}"
  }
}

run "a_missing_policy_is_refused" {
  command = plan
  variables {
    policy = "tests/missing.toml"
  }
  expect_failures = [var.policy]
}

run "a_policy_without_admission_is_refused" {
  command = plan
  variables {
    policy = "tests/keys"
  }
  expect_failures = [var.policy]
}
