# Fails a plan that would create a machine that the cloud does not offer. A machine that stays is not checked.
#
# HCL cannot ask whether a resource is about to be created. These resources record the time of the plan that created them
# instead: if that is the time of the current plan, they are new.

# Created and replaced together with the machine.
resource "terraform_data" "order" {
  triggers_replace = [var.machine_id]
  input            = plantimestamp()

  lifecycle {
    ignore_changes = [input]

    postcondition {
      condition     = length(local.problems) == 0 || self.input != plantimestamp() || local.is_adopted
      error_message = "${var.name} cannot be created: ${join(" ", local.problems)}"
    }
  }
}

resource "terraform_data" "first_plan" {
  input = plantimestamp()

  lifecycle {
    ignore_changes = [input]
  }
}

locals {
  # In a state from before this module, both resources are new although the machine exists.
  is_adopted = var.predates_checks && terraform_data.first_plan.input == plantimestamp()

  package_arch = try(regex("[_-](amd64|arm64)\\.(?:deb|tar)", basename(var.release.source))[0], var.arch)
  problems = concat(var.problems, local.package_arch == var.arch ? [] : [
    "release.source is for ${local.package_arch}, but the machine is ${var.arch}."
  ])
}
