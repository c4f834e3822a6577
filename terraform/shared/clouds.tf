# Every root for a cloud links to this file.

variable "fleet" {
  description = "Fleet name, DNS domain of the nodes, and ports. `listeners` adds listeners, keyed by configuration section. `labels` are applied to every resource that supports them."
  type        = any
}

variable "birth" {
  description = "First-boot configuration: `ssh_keys` (the public keys of everyone who runs Terraform) and optionally `release`, which machines download at first boot (a version and, per platform, the URL and SHA-256 of a Debian package or archive). A change of `ssh_keys` is applied to the running machines; any other change replaces every machine."
  type        = any
}

variable "operator_cidrs" {
  description = "Networks of the operators and of the machine that runs Terraform, such as [\"192.0.2.7/32\"]. They may reach the SSH, mesh and operator ports."
  type        = list(string)

  validation {
    condition     = anytrue([for cidr in var.operator_cidrs : can(cidrnetmask(cidr))])
    error_message = "operator_cidrs must include the IPv4 address that Terraform connects from, such as 192.0.2.7/32, so that it can reach the machines."
  }
}

variable "release" {
  description = "Release to run: `source`, the local path or https URL of a Debian package or archive. `version` defaults to that in the file name, and `sha256` to that of a local file. A local file name may contain `*`, which must match exactly one file. A change triggers a rolling upgrade. If null, nodes run the release in `birth`."
  type        = any
  default     = null

  validation {
    condition     = var.release != null || try(var.birth.release, null) != null
    error_message = "release is required, such as { source = \"causeway_*_amd64.deb\" }, unless birth.release names a package to download."
  }
}

variable "acme" {
  description = "ACME settings for the node certificates. `{ contact = \"ops@example.net\" }` uses Let's Encrypt and accepts its terms of service. If null, nodes use self-signed certificates."
  type        = any
  default     = null
}

variable "config" {
  description = "Extra configuration sections for every node (see `node/config.example.toml`), such as { limits = { connections = 50000 } }. A region's `config` in `machines` is merged into them."
  type        = any
  default     = {}
}

variable "mesh_key_file" {
  description = "Path of the local mesh key file, from `causeway mesh-key new`. Changing its content rotates the key without disconnecting clients."
  type        = string
  default     = "mesh.key"
}

variable "state_dir" {
  description = "Local directory for the fleet's status and the SSH host keys of its machines."
  type        = string
  default     = ".fleet"
}

locals {
  # Only the fleet knows certificates that nodes made themselves, and what settings make of the map.
  map = [module.plan, module.operate.served][var.acme != null && var.derp_map == null ? 0 : 1]
}

output "nodes" {
  description = "Name, addresses and machine of each node, and the digest of its first-boot data. A change of the digest replaces the machine, unless only `birth.ssh_keys` has changed."
  value       = { for name, machine in local.machines : name => { fqdn = machine.fqdn, machine = machine.id, first_boot = machine.first_boot, ipv4 = machine.public_ipv4, ipv6 = machine.public_ipv6 } }
}

output "dns_records" {
  description = "DNS records of the fleet, to publish in an external zone."
  value       = module.plan.dns_records
}

output "derp_map_json" {
  description = "DERP map of the fleet, as JSON."
  value       = local.map.derp_map_json
}

output "tailscale_policy" {
  description = "DERP map as a JSON fragment of a tailnet policy file."
  value       = local.map.tailscale_policy
}

output "headscale_yaml" {
  description = "DERP map as a YAML file for Headscale's `derp.paths`."
  value       = local.map.headscale_yaml
}
