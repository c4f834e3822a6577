locals {
  report = local.is_local ? { file = terraform_data.status[0].output, text = try(file(terraform_data.status[0].output), "") } : nonsensitive(terraform_data.result[0].triggers_replace)
  status = try(jsondecode(local.report.text), {})
}

output "status_file" {
  description = "Path of the fleet's status file (JSON), in the checkout that applied the last change."
  value       = local.report.file
}

output "served" {
  description = "DERP map that a fleet of remote machines served at the last applied change: as JSON, as a tailnet policy fragment, and as YAML for Headscale."
  value = {
    derp_map_json    = try(jsonencode(local.status.derp_map), null)
    tailscale_policy = try(jsonencode({ derpMap = local.status.derp_map }), null)
    headscale_yaml   = try(local.status.headscale_yaml, null)
  }
}

output "releases" {
  description = "Release that each node ran at the last applied change, by node name."
  value       = try(local.status.nodes, {})
}

output "drift" {
  description = "Input of the module `drift`. Null for local nodes."
  value       = local.is_local ? null : { program = [var.cli.path, "--output", "json", "machine", "diff", "--fleet", jsonencode(local.declared)], applied = terraform_data.result[0].id }
}
