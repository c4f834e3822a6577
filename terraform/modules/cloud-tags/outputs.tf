output "node_tag" {
  description = "Tag by which to look up the node's machine. It never changes."
  value       = local.node_tag
}

output "tags" {
  description = "Tags to record on the machine: one for its first-boot data, followed by one for each account key."
  value       = local.tags
}

output "replace" {
  description = "An empty string, which is unknown in the plan if the machine is outdated. Append it to an argument that forces replacement."
  value       = local.is_outdated ? substr(timestamp(), 0, 0) : ""
}

output "is_tagged" {
  description = "Whether the machine had its tags before this plan."
  value       = length(local.found) > 0

  precondition {
    condition     = terraform_data.first_lookup.input == plantimestamp() || terraform_data.lookup.input != plantimestamp()
    error_message = "${var.name}: Terraform has deferred reading the machine's tags, which would replace it. Remove `depends_on` from the module, or first apply its dependencies with -target."
  }

  # Otherwise the first tags would record a change that never reached the machine.
  precondition {
    condition     = var.seed.input == "tagged" || length(local.found) > 0 || local.is_as_declared
    error_message = "${var.name} was created by earlier modules, with another generation, type, image, `birth` or SSH key. Apply once with the previous values, and then change them. If its machine is dead, pass that resource to -replace."
  }
}
