variable "config" {
  description = "Extra configuration sections for every node (see `node/config.example.toml`), such as { limits = { connections = 50000 } }."
  type        = any
  default     = {}
  nullable    = false
}

variable "regions" {
  description = "Settings of every region by code, each with an optional `config`."
  type        = any
}

variable "require_policy" {
  description = "Whether nodes admit no client until they have the fleet policy."
  type        = bool
  default     = false
}
