# Warns in a plan if the servers are not as the last apply left them.

# `applied` is unknown in a plan that changes the fleet, so the servers are then read after the apply, which converges them.
# A data source inside the `check` block would make every plan non-empty.
data "external" "servers" {
  program = var.fleet.program
  query   = { applied = var.fleet.applied }
}

check "drift" {
  assert {
    condition     = data.external.servers.result.drift == ""
    error_message = "The fleet has drifted:\n\n${data.external.servers.result.drift}\n\nTo repair it, run:\n  terraform apply -replace='${var.module_address}.terraform_data.converge[0]'"
  }
}
