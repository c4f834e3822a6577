locals {
  status = try(jsondecode(file(terraform_data.status.output)), {})
}

output "status_file" {
  description = "Path of the fleet's status file (JSON), as of the last applied change."
  value       = terraform_data.status.output
}

output "served" {
  description = "DERP map that a fleet of remote machines serves, read from the status file: as JSON, as a tailnet policy fragment, and as YAML for Headscale. Null if the file does not exist."
  value = {
    derp_map_json    = try(jsonencode(local.status.derp_map), null)
    tailscale_policy = try(jsonencode({ derpMap = local.status.derp_map }), null)
    headscale_yaml   = try(local.status.headscale_yaml, null)
  }
}

output "releases" {
  description = "Release that each node runs, by node name, read from the status file."
  value       = try(local.status.nodes, {})
}
