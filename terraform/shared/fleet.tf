# Every root links to this file.

variable "policy" {
  description = "Path of the local fleet policy (TOML), which must have `[admission]`. A change to it, or to a file that it names, is applied without restarts. If null, the policy is not managed."
  type        = string
  default     = null
}

variable "derp_map" {
  description = "DERP map settings, with the fields of `causeway derpmap settings`; `regions` is keyed by code. If null, the settings are not managed; a new fleet uses mode `plain`."
  type        = any
  default     = null

  validation {
    condition     = alltrue([for code in keys(try(var.derp_map.regions, {})) : contains(keys(var.regions), code)])
    error_message = "derp_map.regions: each key must be the code of a region in `regions`."
  }
}

variable "cli" {
  description = "Path of the `causeway` program, or its name on the PATH. For a path, set the environment variable `CAUSEWAY_CLI` to it too."
  type        = object({ path = string })
  default     = { path = "causeway" }
}

variable "watch" {
  description = "Time that the fleet must stay healthy before a rolling upgrade moves to the next node."
  type        = string
  default     = "10s"
}

variable "overwrite_revocations" {
  description = "Whether an apply may undo a removal in the policy, such as a denied key, or a hand edit that has withdrawn access. Set it for one apply, with `-var`."
  type        = bool
  default     = false
}

variable "take_over" {
  description = "Whether an apply may take the servers over from another Terraform state, as after losing the state. Set it for one apply, with `-var`."
  type        = bool
  default     = false
}

module "topology" {
  source = "../../modules/topology"

  fleet   = local.fleet
  regions = local.given.regions
}

module "plan" {
  source = "../../modules/plan"

  fleet    = local.fleet
  regions  = local.given.regions
  machines = local.machines
}
