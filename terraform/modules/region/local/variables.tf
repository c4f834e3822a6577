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

variable "code" {
  description = "Region code."
  type        = string
}

variable "region" {
  description = "One value of the `regions` map of `topology`."
  type = object({
    derp_region_id = number
    title          = string
    latitude       = optional(number)
    longitude      = optional(number)
    target         = string
    nodes          = number
    voters         = optional(number, 0)
    births = optional(map(object({
      generation = optional(number, 1)
    })), {})
  })

  validation {
    condition     = var.region.target == "local"
    error_message = "region.target must be local: this module only creates local nodes."
  }

  validation {
    condition     = var.region.derp_region_id >= 900 && var.region.derp_region_id <= 999
    error_message = "region.derp_region_id must be from 900 to 999, because a local region derives its addresses from it."
  }
}

variable "nodes" {
  description = "Nodes of the region by name, from `topology.nodes_by_region`."
  type = map(object({
    region         = string
    ordinal        = number
    derp_region_id = number
    fqdn           = string
    voter          = bool
    birth          = object({ generation = number })
  }))
}

variable "settings" {
  description = "Local node settings: `network` (the loopback /16 for their addresses), `metrics_port` (the same on every address), `set` (overrides for every node), `node_set` (for single nodes), and `require_policy`."
  type = object({
    network        = optional(string, "127.90.0.0/16")
    metrics_port   = optional(number, 19090)
    set            = optional(list(string), [])
    node_set       = optional(map(list(string)), {})
    require_policy = optional(bool, false)
  })

  validation {
    condition     = try(cidrhost(var.settings.network, 0) == split("/", var.settings.network)[0] && endswith(var.settings.network, "/16"), false) && startswith(var.settings.network, "127.")
    error_message = "settings.network must be a loopback /16, such as 127.90.0.0/16."
  }

  validation {
    condition     = alltrue([for set in var.settings.set : can(regex("^[^=]+=", set))])
    error_message = "settings.set: each entry must be KEY=VALUE with a TOML path as KEY, such as limits.connections=100."
  }

  validation {
    condition     = !can(regex("verify_url\\W+http[^\"]*\\?", jsonencode(var.settings)))
    error_message = "A `verify_url` has a query, whose token would be in the plan and the state. Move it to the file of `policy`."
  }
}
