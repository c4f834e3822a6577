locals {
  served = nonsensitive(causeway_fleet.this.served)
}

output "status_file" {
  description = "Path of the fleet's status file (JSON), in the checkout that applied the last change."
  value       = local.status_file
  depends_on  = [causeway_fleet.this]
}

output "served" {
  description = "DERP map that the fleet served after the last apply: as JSON, as a tailnet policy fragment, and as YAML for Headscale."
  value = {
    derp_map_json    = try(local.served.json, null)
    tailscale_policy = try(jsonencode({ derpMap = jsondecode(local.served.json) }), null)
    headscale_yaml   = try(local.served.yaml, null)
  }
}

output "releases" {
  description = "Release that each node ran after the last apply, by node name."
  value       = causeway_fleet.this.releases
}
