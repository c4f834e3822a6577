variable "name" {
  description = "Node name, in the form CODE-ORDINAL."
  type        = string
}

variable "node" {
  description = "One value of `topology.nodes`."
  type = object({
    region         = string
    ordinal        = number
    derp_region_id = number
    fqdn           = string
    voter          = bool
    birth          = object({ generation = number })
  })
}

variable "host" {
  description = "The machine: its SSH address, its SSH host key, and the IP addresses that clients and other nodes connect to."
  type = object({
    host     = string
    port     = number
    user     = string
    host_key = string
    ipv4     = string
    ipv6     = string
  })
}

variable "seeds" {
  description = "Mesh addresses (HOST:PORT) of the fleet's nodes, used only until this node has joined."
  type        = list(string)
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

variable "region" {
  description = "Code, title and coordinates (in degrees) of the node's region."
  type        = object({ code = string, title = string, latitude = optional(number), longitude = optional(number) })
}

variable "settings" {
  description = "Settings for all machines: `release` (installed on new machines), the local paths `mesh_key_file` and `key_file` (the SSH private key; null uses the SSH agent), `acme` (null uses self-signed certificates), and `config` (extra node configuration sections)."
  type = object({
    release       = object({ version = string, source = string, sha256 = string })
    mesh_key_file = string
    key_file      = optional(string)
    acme          = optional(object({ directory = optional(string), contact = optional(string, "") }))
    config        = optional(any, {})
  })
}
