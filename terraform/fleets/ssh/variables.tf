variable "fleet" {
  description = "Fleet name, DNS domain of the nodes, and ports. `listeners` adds listeners, keyed by configuration section, such as `operator`."
  type        = any
}

variable "regions" {
  description = "Regions by code: DERP region ID (900 to 999), title, coordinates, number of nodes and number of voters. Increase a node's generation in `births` to reinstall it as a new node. `config` and `release` apply to its nodes only."
  type        = any
}

variable "hosts" {
  description = "Machine of each node, by node name (CODE-ORDINAL): its SSH address, a user with root privileges, its SSH host key, and `ipv4` or `ipv6` if `host` is a DNS name. `config` and `release` apply to this node only."
  type        = any
}

variable "release" {
  description = "Release to run: `source`, the local path or https URL of a Debian package or archive. `version` defaults to that in the file name, and `sha256` to that of a local file. A local file name may contain `*`, which must match exactly one file. A change triggers a rolling upgrade."
  type        = any
}

variable "mesh_key_file" {
  description = "Path of the local mesh key file, from `causeway mesh-key new`. Changing its content rotates the key without disconnecting clients. If `mesh.key` does not exist, the key is generated, and stays on the servers."
  type        = string
  default     = "mesh.key"
}

variable "acme" {
  description = "ACME settings for the node certificates. `{ contact = \"ops@example.net\" }` uses Let's Encrypt and accepts its terms of service; NODE.DOMAIN must then resolve to each node. If null, nodes use self-signed certificates."
  type        = any
  default     = null
}

variable "config" {
  description = "Extra configuration sections for every node (see `node/config.example.toml`), such as { limits = { connections = 50000 } }."
  type        = any
  default     = {}
}

variable "state_dir" {
  description = "Local directory for the fleet's status. If null, `.fleet` in the root module's directory."
  type        = string
  default     = null
}

variable "wait" {
  description = "Time limit for each of these steps: forming the fleet, rotating the mesh key, and becoming healthy."
  type        = string
  default     = "180s"
}
