# Reports in a plan that the servers are not as the last apply left them.

# `applied` is unknown in a plan that changes the fleet, so the servers are then read after the apply, which converges them.
# A data source inside the `check` block would make every plan non-empty.
data "external" "servers" {
  # Not a secret: this keeps the whole fleet's JSON out of the plan.
  program = sensitive(var.fleet.program)
  query   = { applied = var.fleet.applied }
}

locals {
  drift   = data.external.servers.result.drift
  message = "The fleet has drifted:\n\n${local.drift}\n\nTo repair it, run:\n  terraform apply -replace='${var.module_address}.terraform_data.converge[0]'"
}

check "drift" {
  assert {
    condition     = local.drift == ""
    error_message = local.message
  }
}

# Drift plans a replacement. Creation fails while there is drift, so an apply that repairs nothing leaves this tainted, and the
# next plan is not empty either. A condition would fail the plan instead, with exit code 1.
resource "terraform_data" "in_sync" {
  count            = var.fail_on_drift ? 1 : 0
  triggers_replace = local.drift

  # The message is an argument that both programs ignore. Terraform prints it if the program fails.
  provisioner "local-exec" {
    interpreter = [local.drift == "" ? "true" : "false"]
    command     = "${local.message}\n"
    quiet       = true
  }
}
