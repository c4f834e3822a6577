variable "fleet" {
  description = "Fleet settings, as passed to `topology`, plus `acme` (the certificate directory), `birth` (the first-boot configuration) and `labels` (applied to every resource that supports them)."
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
    acme = optional(object({
      directory = optional(string)
      contact   = optional(string, "")
    }))
    birth = object({
      boot     = optional(number)
      ssh_keys = list(string)
      release  = optional(object({ version = string, artifacts = map(object({ url = string, sha256 = string })) }))
    })
    labels = optional(map(string), {})
  })
}

variable "code" {
  description = "Region code."
  type        = string
}

variable "region" {
  description = "One value of the `regions` map of `topology`, with the Hetzner location in `location`, such as fsn1."
  type = object({
    target    = string
    location  = string
    title     = string
    latitude  = optional(number)
    longitude = optional(number)
    births = optional(map(object({
      boot     = optional(number)
      ssh_keys = optional(list(string))
      release  = optional(object({ version = string, artifacts = map(object({ url = string, sha256 = string })) }))
    })), {})
  })

  validation {
    condition     = var.region.target == "hetzner"
    error_message = "region.target must be hetzner: this module only creates Hetzner machines."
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
  description = "Machine settings: `server_type` (default: the smallest in stock), `image` (default: debian-13), `arch`, `ssh_keys` (names of keys in the project, for new machines; removing one replaces the machines), `ssh_cidrs` (networks with SSH access besides the operator's) and `config` (extra node configuration sections)."
  type = object({
    server_type = optional(string)
    image       = optional(string)
    arch        = optional(string, "amd64")
    ssh_keys    = optional(list(string), [])
    ssh_cidrs   = optional(list(string), [])
    config      = optional(any, {})
  })
  default = {}
}

variable "operator" {
  description = "Operator settings: `cidrs` (the operators' networks), the local paths `mesh_key_file`, `ssh_key_file` (null uses the SSH agent) and `state_dir`, and `release`, which new machines install before they join (null keeps the first-boot release)."
  type        = object({ cidrs = list(string), mesh_key_file = string, state_dir = string, ssh_key_file = optional(string), release = optional(object({ version = string, source = string, sha256 = string })) })
}

variable "cli" {
  description = "Path of the `causeway` program, or its name on the PATH."
  type        = object({ path = string })
}
