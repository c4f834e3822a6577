variable "fleet" {
  description = "Fleet name, DNS domain of the nodes, and ports. `listeners` adds listeners, keyed by configuration section, such as `operator`. Local nodes add 10000 to each port, so they need no privileges."
  type        = any
  default     = { name = "local", domain = "causeway.test" }
}

variable "regions" {
  description = "Regions by code: DERP region ID (900 to 999), title, coordinates, number of nodes and number of voters. `config` and `release` apply to its nodes only."
  type        = any
  default = {
    fra = { derp_region_id = 901, title = "Frankfurt", latitude = 50.1, longitude = 8.7, nodes = 2, voters = 1 }
    nyc = { derp_region_id = 902, title = "New York", latitude = 40.7, longitude = -74.0, nodes = 2, voters = 1 }
    sin = { derp_region_id = 903, title = "Singapore", latitude = 1.4, longitude = 103.8, nodes = 2, voters = 1 }
  }
}

variable "config" {
  description = "Extra configuration sections for every node (see `node/config.example.toml`), such as { limits = { connections = 50000 } }. `set` overrides them."
  type        = any
  default     = {}
}

variable "release" {
  description = "Release to run: `version` (as printed by `causewayd --version`), `source` (a local path or https URL of a release archive or Debian package) and `sha256`. A change triggers a rolling upgrade. If null, nodes run the causewayd next to `cli`."
  type        = any
  default     = null
}

variable "mesh_key_file" {
  description = "Path of the local mesh key file, from `causeway mesh-key new`. Changing its content rotates the key without disconnecting clients. If null, a key is generated in `state_dir`."
  type        = string
  default     = null
}

variable "state_dir" {
  description = "Local directory for the fleet's state. Keep the path short, because it contains Unix sockets. If null, `.fleet` in this module's directory."
  type        = string
  default     = null
}

variable "network" {
  description = "Loopback /16 network for the nodes' addresses. Each fleet on a machine needs its own."
  type        = string
  default     = "127.90.0.0/16"
}

variable "leash" {
  description = "Path of a lock file: the nodes exit when no process holds an exclusive lock on it. If null, they run until destroyed."
  type        = string
  default     = null
}

variable "set" {
  description = "Configuration overrides for every node, each KEY=VALUE with a TOML path as KEY."
  type        = list(string)
  default     = []
}

variable "node_set" {
  description = "Configuration overrides for single nodes, by node name, in the format of `set`. They override `set`."
  type        = map(list(string))
  default     = {}

  validation {
    condition     = length(setsubtract(keys(var.node_set), keys(module.topology.nodes))) == 0
    error_message = "node_set: each key must be the name of a node, such as fra-1."
  }
}

variable "wait" {
  description = "Time limit for forming the fleet, and again for it to become healthy."
  type        = string
  default     = "120s"
}
