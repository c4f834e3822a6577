variable "fleet" {
  description = "Fleet settings. Only the name is used."
  type        = object({ name = string })
}

variable "machines" {
  description = "Machines of all regions by node name, merged from the outputs of the region modules."
  type = map(object({
    region         = string
    ordinal        = number
    derp_region_id = number
    fqdn           = string
    voter          = bool
    id             = string
    public_ipv4    = optional(string)
    public_ipv6    = optional(string)
    internal       = string
  }))
}

variable "plan" {
  description = "Outputs of the `plan` module: the voters."
  type        = object({ voters = list(string) })

  validation {
    condition     = alltrue([for voter in var.plan.voters : contains(keys(var.machines), voter)])
    error_message = "plan.voters: each voter must be one of the machines."
  }
}

variable "derp_map" {
  description = "DERP map settings, with the fields of `causeway derpmap settings`; `regions` is keyed by code or ID. If null, the settings are not managed."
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
    condition     = alltrue([for key in keys(try(var.derp_map.regions, {})) : can(tonumber(key)) || contains(values(var.machines)[*].region, key)])
    error_message = "derp_map.regions: each key must be the code or ID of one of the fleet's regions."
  }

  validation {
    condition = var.derp_map == null ? true : alltrue([
      for mode in concat([var.derp_map.mode], [for region in values(var.derp_map.regions) : region.mode == null ? "plain" : region.mode]) :
      contains(["plain", "cross-listed", "balanced", "single-region"], mode)
    ])
    error_message = "derp_map: each mode must be plain, cross-listed, balanced or single-region."
  }
}

variable "policy" {
  description = "Path of the local fleet policy. If null, the policy is not managed."
  type        = string
  default     = null
}

variable "headscale" {
  description = "Headscale server whose clients the fleet admits, unless `policy` is set, and with `ssh` the one that it is linked to. Only for machines."
  type = object({
    url            = string
    allow_http     = optional(bool, false)
    ssh            = optional(object({ host = string, port = optional(number, 22), user = optional(string, "root"), host_key = string }))
    public_relays  = optional(string)
    link_arguments = optional(list(string), [])
  })
  default = null

  validation {
    condition     = try(var.headscale.ssh, null) == null || can(regex("(ssh|ecdsa|sk)-[^ \\s]+ +AAAA[A-Za-z0-9+/=]+", var.headscale.ssh.host_key))
    error_message = "headscale.ssh.host_key must be the server's SSH host key, such as `ssh-ed25519 AAAA...`. `ssh-keyscan -t ed25519 HOST` prints it."
  }

  # The loop keeps the URL out of the error.
  validation {
    condition     = alltrue([for headscale in var.headscale[*] : !strcontains(headscale.url, "?")])
    error_message = "headscale.url has a query, whose token would be in the plan and the state. Remove it, and put the whole URL in the file of `policy`, as `verify_url`."
  }

  validation {
    condition     = contains(["drop", "fallback", "keep"], try(coalesce(var.headscale.public_relays), "drop"))
    error_message = "headscale.public_relays must be drop, fallback or keep."
  }
}

variable "ssh_key_file" {
  description = "Path of the local SSH private key for Headscale's server. If null, the SSH agent is used."
  type        = string
  default     = null
}

variable "cli" {
  description = "Path of the `causeway` program, or its name on the PATH."
  type        = object({ path = string })
}

variable "state_dir" {
  description = "Local directory for the status file, and for the state of local nodes."
  type        = string
}

variable "ssh" {
  description = "SSH access and desired state of each machine, merged from the `ssh` outputs of the region modules. Null for local nodes."
  type        = map(object({ machine = string, node = string, ssh_keys = optional(list(string)), is_existing = optional(bool, false) }))
  default     = null
}

variable "local" {
  description = "Desired state of each local node, merged from the `local` outputs of `region/local`. Null for machines."
  type        = map(object({ node = string }))
  default     = null
}

variable "leash" {
  description = "Path of a lock file: local nodes exit when no process holds an exclusive lock on it."
  type        = string
  default     = null
}

variable "overrides" {
  description = "Output `overrides` of the `inputs` module: the `release` and further `configs` of single nodes, by node name."
  type        = any
  default     = {}
}

variable "mesh_key_file" {
  description = "Path of the local mesh key file, from `causeway mesh-key new`. Changing its content rotates the key without disconnecting clients. If null, the nodes keep their key, or generate one."
  type        = string
  default     = null
}

variable "release" {
  description = "Release for all nodes: `version` (as printed by `causewayd --version`), `source` (a local path or https URL) and `sha256`. If null, nodes keep their current release."
  type        = object({ version = string, source = string, sha256 = string })
  default     = null
}

variable "external_dns_records" {
  description = "DNS records that the operator must publish before the fleet can become healthy. Terraform prints them before it waits."
  type        = map(object({ name = string, type = string, ttl = number, values = list(string) }))
  default     = {}
}

variable "watch" {
  description = "Time that the fleet must stay healthy before a rolling upgrade moves to the next node."
  type        = string
  default     = "10s"
}

variable "wait" {
  description = "Time limit for forming the fleet, and again for it to become healthy: a number and a unit, such as 120s."
  type        = string
  default     = "120s"

  validation {
    condition     = can(regex("^[1-9][0-9]{0,5}(ms|s|m|h)$", var.wait))
    error_message = "wait must be a number and a unit, such as 120s or 5m."
  }
}

variable "overwrite_revocations" {
  description = "Whether an apply may undo a removal in the policy, such as a denied key, or a hand edit that has withdrawn access. Set it for one apply, with `-var`."
  type        = bool
  default     = false
}

variable "take_over" {
  description = "Whether an apply may take the servers over from another Terraform state, as after losing the state. Set it for one apply, with `-var`."
  type        = bool
  default     = false
}

variable "give_up" {
  description = "Nodes whose former servers are gone, so that an apply may forget them without uninstalling anything. Set it for one apply, with `-var`."
  type        = list(string)
  default     = []
}
