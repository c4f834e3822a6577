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

variable "ports" {
  description = "Ports that the node listens on."
  type        = object({ https = number, http = number, stun = number, internal = number })
}

variable "listeners" {
  description = "Extra listeners, keyed by configuration section, such as `operator`."
  type        = map(object({ port = number }))
  default     = {}
}

variable "acme" {
  description = "ACME settings for the node's certificate. If null, the node uses a self-signed certificate."
  type        = object({ directory = optional(string), contact = optional(string) })
  default     = null
}

variable "peers" {
  description = "DNS names (NAME:PORT) with which a new node discovers the others."
  type        = list(string)
  default     = []
}

variable "config" {
  description = "Extra configuration sections for the node (see `node/config.example.toml`), such as { limits = { connections = 50000 } }."
  type        = any
  default     = {}
}
