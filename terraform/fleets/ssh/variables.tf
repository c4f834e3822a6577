variable "fleet" {
  description = "Fleet name, DNS domain of the nodes, and ports. `listeners` adds listeners, keyed by configuration section, such as `operator`."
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
}

variable "regions" {
  description = "Regions by code: DERP region ID (900 to 999), title, coordinates, number of nodes and number of voters. Increase a node's generation in `births` to reinstall it as a new node."
  type = map(object({
    derp_region_id = number
    title          = string
    latitude       = optional(number)
    longitude      = optional(number)
    target         = optional(string, "ssh")
    nodes          = number
    voters         = optional(number, 0)
    births = optional(map(object({
      generation = optional(number, 1)
    })), {})
  }))
}

variable "hosts" {
  description = "Machine of each node, by node name (CODE-ORDINAL): its SSH address, a user with root privileges, its SSH host key, and `ipv4` or `ipv6` if `host` is a DNS name."
  type = map(object({
    host     = string
    port     = optional(number, 22)
    user     = optional(string, "root")
    host_key = string
    ipv4     = optional(string)
    ipv6     = optional(string)
  }))
}

variable "release" {
  description = "Release to run: `source`, the local path or https URL of a Debian package or archive. `version` defaults to that in the file name, and `sha256` to that of a local file. A local file name may contain `*`, which must match exactly one file. A change triggers a rolling upgrade."
  type        = object({ source = string, version = optional(string), sha256 = optional(string) })
}

variable "mesh_key_file" {
  description = "Path of the local mesh key file, from `causeway mesh-key new`. Changing its content rotates the key without disconnecting clients. If `mesh.key` does not exist, the key is generated, and stays on the servers."
  type        = string
  default     = "mesh.key"
}

variable "acme" {
  description = "ACME settings for the node certificates. `{ contact = \"ops@example.net\" }` uses Let's Encrypt and accepts its terms of service; NODE.DOMAIN must then resolve to each node. If null, nodes use self-signed certificates."
  type = object({
    directory = optional(string)
    contact   = optional(string, "")
  })
  default = null
}

variable "ssh_key_file" {
  description = "Path of the local SSH private key for the machines. If null, the SSH agent is used."
  type        = string
  default     = null
}

variable "config" {
  description = "Extra configuration sections for every node (see `node/config.example.toml`), such as { limits = { connections = 50000 } }."
  type        = any
  default     = {}
}

variable "headscale" {
  description = "Headscale server. The fleet admits only the clients of `url`, unless `policy` is set. With `ssh`, the apply also installs a managed link there: `public_relays` is drop (the default for a new link), fallback or keep, and `link_arguments` are passed to `causeway link`."
  type = object({
    url            = string
    allow_http     = optional(bool, false)
    ssh            = optional(object({ host = string, port = optional(number, 22), user = optional(string, "root"), host_key = string }))
    public_relays  = optional(string)
    link_arguments = optional(list(string), [])
  })
  default = null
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

variable "state_dir" {
  description = "Local directory for the fleet's status. If null, `.fleet` in the root module's directory."
  type        = string
  default     = null
}

variable "cli" {
  description = "Path of the `causeway` program, or its name on the PATH."
  type        = object({ path = string })
  default     = { path = "causeway" }
}

variable "wait" {
  description = "Time limit for each of these steps: forming the fleet, rotating the mesh key, and becoming healthy."
  type        = string
  default     = "180s"
}

variable "watch" {
  description = "Time that the fleet must stay healthy before a rolling upgrade moves to the next node."
  type        = string
  default     = "10s"
}

variable "overwrite_revocations" {
  description = "Whether an apply may undo a hand edit that has withdrawn access, such as a key removed with `causeway policy`. Set it for one apply, with `-var`."
  type        = bool
  default     = false
}
