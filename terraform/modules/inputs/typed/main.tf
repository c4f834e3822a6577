# The attributes of the roots' variables. An entry of `regions` or `hosts` may also have `config` and `release`.
# The parent module refuses any other attribute.

variable "fleet" {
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
    labels = optional(map(string), {})
  })
}

variable "regions" {
  type = map(object({
    derp_region_id = number
    title          = string
    latitude       = optional(number)
    longitude      = optional(number)
    target         = optional(string)
    location       = optional(string)
    nodes          = number
    voters         = optional(number, 0)
    births = optional(map(object({
      generation = optional(number, 1)
      release    = optional(object({ version = string, artifacts = map(object({ url = string, sha256 = string })) }))
    })), {})
  }))
}

variable "hosts" {
  type = map(object({
    host     = string
    port     = optional(number, 22)
    user     = optional(string, "root")
    host_key = string
    ipv4     = optional(string)
    ipv6     = optional(string)
  }))
}

variable "headscale" {
  type = object({
    url            = string
    allow_http     = optional(bool, false)
    ssh            = optional(object({ host = string, port = optional(number, 22), user = optional(string, "root"), host_key = string }))
    public_relays  = optional(string)
    link_arguments = optional(list(string), [])
  })
}

variable "acme" {
  type = object({
    directory = optional(string)
    contact   = optional(string, "")
  })
}

variable "birth" {
  type = object({
    ssh_keys = list(string)
    release  = optional(object({ version = string, artifacts = map(object({ url = string, sha256 = string })) }))
  })
}

variable "derp_map" {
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
}

variable "release" {
  type = object({ source = string, version = optional(string), sha256 = optional(string) })
}

output "values" {
  value = {
    fleet     = var.fleet
    regions   = var.regions
    hosts     = var.hosts
    headscale = var.headscale
    acme      = var.acme
    birth     = var.birth
    derp_map  = var.derp_map
    release   = var.release
  }
}
