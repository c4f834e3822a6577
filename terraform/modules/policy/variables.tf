variable "policy" {
  description = "Path of the local fleet policy (TOML), which must have `[admission]`. A change to it, or to a file that it names, is applied without restarts. If null, the policy is not managed."
  type        = string
  default     = null

  validation {
    condition     = var.policy == null || can(file(pathexpand(var.policy)))
    error_message = "policy must be the path of a readable UTF-8 file, such as \"policy.toml\"."
  }

  validation {
    condition     = try(length(regexall("(?m)^[\\x{feff}\\s\\[\"']*admission\\b", file(pathexpand(var.policy)))) > 0, true)
    error_message = "policy must have an [admission] section, because the nodes admit no client without one. An empty section admits every client."
  }
}
