variable "fleet" {
  description = "Fleet name, DNS domain of the nodes, and ports. `listeners` adds listeners, keyed by configuration section, such as `operator`. Local nodes add 10000 to each port, so they need no privileges."
  type = object({
    name   = string
    domain = string
    ports = optional(object({
      https    = optional(number, 443)
      http     = optional(number, 80)
      stun     = optional(number, 3478)
      internal = optional(number, 7443)
    }), {})
    listeners = optional(map(object({
      port     = number
      protocol = optional(string, "tcp")
    })), {})
  })
  default = { name = "local", domain = "causeway.test" }
}

variable "regions" {
  description = "Regions by code: DERP region ID (900 to 999), title, coordinates, number of nodes and number of voters."
  type = map(object({
    derp_region_id = number
    title          = string
    latitude       = optional(number)
    longitude      = optional(number)
    target         = optional(string, "local")
    nodes          = number
    voters         = optional(number, 0)
    births = optional(map(object({
      generation = optional(number, 1)
    })), {})
  }))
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

variable "policy" {
  description = "Path of the local fleet policy (TOML), which must have `[admission]`. A change to it, or to a file that it names, is applied without restarts. If null, the policy is not managed."
  type        = string
  default     = null
}

variable "derp_map" {
  description = "DERP map settings, with the fields of `causeway derpmap settings`; `regions` is keyed by code. If null, the settings are not managed; a new fleet uses mode `plain`."
  type = object({
    mode                    = optional(string, "plain")
    cross_listed_per_region = optional(number)
    grace_seconds           = optional(number)
    merge_default_regions   = optional(bool)
    single_region = optional(object({
      id        = number
      code      = string
      name      = optional(string)
      latitude  = optional(number)
      longitude = optional(number)
    }))
    regions = optional(map(object({
      mode               = optional(string)
      score              = optional(number)
      avoid              = optional(bool)
      no_measure_no_home = optional(bool)
      balancer = optional(object({
        host_name          = string
        ipv4               = optional(string)
        ipv6               = optional(string)
        derp_port          = optional(number)
        stun_port          = optional(number)
        can_port80         = optional(bool)
        cert_name          = optional(string)
        insecure_for_tests = optional(bool)
      }))
    })), {})
  })
  default = null

  validation {
    condition     = alltrue([for code in keys(try(var.derp_map.regions, {})) : contains(keys(var.regions), code)])
    error_message = "derp_map.regions: each key must be the code of a region in `regions`."
  }
}

variable "release" {
  description = "Release to run: `version` (as printed by `causewayd --version`), `source` (a local path or https URL of a release archive or Debian package) and `sha256`. A change triggers a rolling upgrade. If null, nodes run the causewayd next to `cli`."
  type        = object({ version = string, source = string, sha256 = string })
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
}

variable "cli" {
  description = "Path of the `causeway` program, or its name on the PATH. `causewayd` must be in the same directory."
  type        = object({ path = string })
  default     = { path = "causeway" }
}

variable "wait" {
  description = "Time limit for forming the fleet, and again for it to become healthy."
  type        = string
  default     = "120s"
}

variable "watch" {
  description = "Time that the fleet must stay healthy before a rolling upgrade moves to the next node."
  type        = string
  default     = "10s"
}
