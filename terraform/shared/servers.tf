# Every root but `local` links to this file.

variable "headscale" {
  description = "Headscale server. The fleet admits only the clients of `url`, unless `policy` is set. With `ssh`, the apply also installs a managed link there: `public_relays` is drop (the default for a new link), fallback or keep, and `link_arguments` are passed to `causeway link`."
  type        = any
  default     = null
}

variable "ssh_key_file" {
  description = "Path of the local SSH private key for the machines. If null, the SSH agent is used."
  type        = string
  default     = null
}

variable "give_up" {
  description = "Nodes whose former servers are gone, so that an apply may forget them without uninstalling anything. Set it for one apply, with `-var`."
  type        = list(string)
  default     = []
}

module "release" {
  source = "../../modules/release"

  release = local.given.release
}
