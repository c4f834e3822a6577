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

variable "address" {
  description = "Loopback address that the node binds and advertises."
  type        = string
}

variable "ports" {
  description = "Ports that the node listens on."
  type        = object({ https = number, http = number, stun = number, internal = number })
}

variable "region" {
  description = "Code, title and coordinates (in degrees) of the node's region."
  type        = object({ code = string, title = string, latitude = optional(number), longitude = optional(number) })
}

variable "settings" {
  description = "Local node settings: `state_dir` (contains one directory per node), `network` (the loopback /16 for their addresses), `metrics_port` (the same on every address), `leash` (a file whose exclusive lock keeps the nodes running), `set` (configuration overrides, each KEY=VALUE with a TOML path), and the `release`, `mesh_key_file` and `require_policy` for new nodes."
  type = object({
    state_dir      = string
    network        = optional(string, "127.90.0.0/16")
    metrics_port   = optional(number, 19090)
    leash          = optional(string)
    set            = optional(list(string), [])
    release        = optional(object({ version = string, source = string, sha256 = string }))
    mesh_key_file  = optional(string)
    require_policy = optional(bool, false)
  })
}

variable "cli" {
  description = "Path of the `causeway` program, or its name on the PATH."
  type        = object({ path = string })
}
