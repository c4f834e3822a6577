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

  validation {
    condition     = can(regex("^[a-z][a-z0-9-]{0,30}$", var.fleet.name))
    error_message = "fleet.name must be 1 to 31 lower-case letters, digits or hyphens, and start with a letter."
  }

  validation {
    condition     = length(var.fleet.domain) <= 200 && can(regex("^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?(\\.[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)+$", var.fleet.domain))
    error_message = "fleet.domain must be a DNS name with at least two labels and at most 200 characters, such as relay.example.net."
  }

  validation {
    condition     = alltrue([for port in concat(values(var.fleet.ports), values(var.fleet.listeners)[*].port) : port == floor(port) && port >= 1 && port <= 65535])
    error_message = "fleet: each port must be a whole number from 1 to 65535."
  }

  validation {
    condition     = alltrue([for listener in values(var.fleet.listeners) : contains(["tcp", "udp"], listener.protocol)])
    error_message = "fleet.listeners: each protocol must be tcp or udp."
  }

  validation {
    condition     = length(setintersection(keys(var.fleet.listeners), ["derp", "plain_http", "stun", "mesh"])) == 0
    error_message = "fleet.listeners must not contain derp, plain_http, stun or mesh. Set their ports in fleet.ports.https, http, stun and internal."
  }

  validation {
    condition = alltrue([for protocol, ports in {
      tcp = concat([var.fleet.ports.https, var.fleet.ports.http, var.fleet.ports.internal], [for listener in values(var.fleet.listeners) : listener.port if listener.protocol == "tcp"])
      udp = concat([var.fleet.ports.stun], [for listener in values(var.fleet.listeners) : listener.port if listener.protocol == "udp"])
    } : length(distinct(ports)) == length(ports)])
    error_message = "fleet: listeners with the same protocol must have different ports, because they share one address. https, http and internal use TCP; stun uses UDP."
  }
}

variable "regions" {
  description = "Regions by code. Never change a region's code or `derp_region_id`. Nodes are numbered from 1 to `nodes`, and the first `voters` of them are Raft voters."
  type = map(object({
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
  }))

  validation {
    condition     = length(var.regions) > 0
    error_message = "regions must contain at least one region."
  }

  validation {
    condition     = alltrue([for code in keys(var.regions) : can(regex("^[a-z]{2,8}[0-9]?$", code))])
    error_message = "regions: each code must be 2 to 8 lower-case letters and at most one digit, such as fra or use1."
  }

  validation {
    condition     = length(distinct([for region in var.regions : region.derp_region_id])) == length(var.regions)
    error_message = "regions: each derp_region_id must be unique."
  }

  validation {
    condition = alltrue([for region in var.regions :
      region.derp_region_id == floor(region.derp_region_id) &&
      region.derp_region_id <= 999 &&
      region.derp_region_id >= (var.allow_low_region_ids ? 1 : 900)
    ])
    error_message = "regions: each derp_region_id must be from 900 to 999, the range reserved for private relays. Lower IDs hide public regions and require allow_low_region_ids."
  }

  validation {
    condition     = alltrue([for region in var.regions : region.nodes == floor(region.nodes) && region.nodes >= 1 && region.nodes <= 64])
    error_message = "regions: nodes must be a whole number from 1 to 64."
  }

  validation {
    condition     = alltrue([for region in var.regions : region.voters == floor(region.voters) && region.voters >= 0 && region.voters <= region.nodes])
    error_message = "regions: voters must be a whole number from 0 to the region's number of nodes."
  }

  validation {
    condition     = contains([1, 3, 5], sum(concat([0], [for region in var.regions : region.voters])))
    error_message = "regions: the total number of voters must be 1, 3 or 5."
  }

  validation {
    condition = alltrue([for region in var.regions :
      (region.latitude == null) == (region.longitude == null) &&
      try(abs(region.latitude) <= 90 && abs(region.longitude) <= 180, region.latitude == null)
    ])
    error_message = "regions: set both latitude (-90 to 90) and longitude (-180 to 180), or neither."
  }

  validation {
    condition = alltrue(flatten([for code, region in var.regions : [for name in keys(region.births) :
      contains([for ordinal in range(1, region.nodes + 1) : "${code}-${ordinal}"], name)
    ]]))
    error_message = "regions: each key of births must be the name of a node in that region (CODE-ORDINAL), such as fra-1."
  }

  validation {
    condition = alltrue(flatten([for region in var.regions : [for birth in values(region.births) :
      birth.generation == floor(birth.generation) && birth.generation >= 1
    ]]))
    error_message = "regions: each generation must be a whole number of at least 1. Increase it by one to replace a machine."
  }
}

variable "allow_low_region_ids" {
  description = "Whether to allow region IDs below 900. Such an ID hides the public region with the same ID from clients that use both maps."
  type        = bool
  default     = false
}
