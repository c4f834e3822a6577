variable "fleet" {
  description = "Fleet settings, as passed to `topology`, plus `acme` (the certificate directory) and `birth` (the first-boot configuration)."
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
  })
}

variable "code" {
  description = "Region code."
  type        = string
}

variable "region" {
  description = "One value of the `regions` map of `topology`, with the AWS region in `location`, such as eu-central-1."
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
    condition     = var.region.target == "aws"
    error_message = "region.target must be aws: this module only creates AWS machines."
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
  description = "Machine settings: `instance_type`, `arch`, `image` (an AMI ID in this region; default: the latest Debian 13), `image_owner` (the account of an AMI that is neither yours nor a verified provider's), `zones` (letters of the availability zones to spread over; default: the first two), `network` (the VPC's CIDR), `key_name` (a key pair in this region, for new machines; changing or removing it replaces the machines), `ssh_cidrs` (networks with SSH access besides the operator's) and `config` (extra node configuration sections)."
  type = object({
    instance_type = optional(string, "t3.micro")
    arch          = optional(string, "amd64")
    image         = optional(string)
    image_owner   = optional(string)
    zones         = optional(list(string))
    network       = optional(string, "10.90.0.0/24")
    key_name      = optional(string)
    ssh_cidrs     = optional(list(string), [])
    config        = optional(any, {})
  })
  default = {}

  validation {
    condition     = startswith(coalesce(var.settings.image, "ami-"), "ami-")
    error_message = "settings.image must be an AMI ID, such as ami-0123456789abcdef0. Omit it for the latest Debian 13."
  }
}

variable "operator" {
  description = "Operator settings: `cidrs` (the operators' networks), the local paths `mesh_key_file`, `ssh_key_file` (null uses the SSH agent) and `state_dir`, and `release`, which new machines install before they join (null keeps the first-boot release)."
  type        = object({ cidrs = list(string), mesh_key_file = string, state_dir = string, ssh_key_file = optional(string), release = optional(object({ version = string, source = string, sha256 = string })) })
}

variable "cli" {
  description = "Path of the `causeway` program, or its name on the PATH."
  type        = object({ path = string })
}
