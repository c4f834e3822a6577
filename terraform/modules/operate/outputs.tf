locals {
  status = try(jsondecode(file(terraform_data.status.output)), {})
}

output "status_file" {
  description = "The fleet's status as JSON, as of the last change that was applied."
  value       = terraform_data.status.output
}

output "served" {
  description = "The DERP map that a fleet of machines serves, from that file: as JSON, as the part of a tailnet's policy file, and as a file for Headscale. null where the file is not."
  value = {
    derp_map_json    = try(jsonencode(local.status.derp_map), null)
    tailscale_policy = try(jsonencode({ derpMap = local.status.derp_map }), null)
    headscale_yaml   = try(local.status.headscale_yaml, null)
  }
}

output "releases" {
  description = "The release that each machine runs, by its node's name, from that file."
  value       = try(local.status.nodes, {})
}
