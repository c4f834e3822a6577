variable "fleet" {
  description = "Fleet settings, as passed to the region module."
  type = object({
    name      = string
    domain    = string
    ports     = object({ https = number, http = number, stun = number, internal = number })
    listeners = map(object({ port = number, protocol = string }))
    acme      = object({ directory = string, contact = string })
  })
}

variable "name" {
  description = "Node name, in the form CODE-ORDINAL."
  type        = string
}

variable "node" {
  description = "One value of `topology.nodes`."
  type        = object({ region = string, derp_region_id = number, fqdn = string, birth = object({ generation = number }) })
}

variable "region" {
  description = "Title and coordinates (in degrees) of the node's region."
  type        = object({ title = string, latitude = optional(number), longitude = optional(number) })
}

variable "addresses" {
  description = "Public IP addresses of the machine."
  type        = object({ ipv4 = optional(string), ipv6 = optional(string) })
}

variable "config" {
  description = "Extra configuration sections for the node (see `node/config.example.toml`), such as { limits = { connections = 50000 } }."
  type        = any
  default     = {}
}

variable "operator" {
  description = "Operator settings, as passed to the region module."
  type        = object({ cidrs = list(string), mesh_key_file = string, state_dir = string, ssh_key_file = optional(string), release = optional(object({ version = string, source = string, sha256 = string })) })
}

variable "cli" {
  description = "Path of the `causeway` program, or its name on the PATH."
  type        = object({ path = string })
}
