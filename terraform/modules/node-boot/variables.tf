variable "name" {
  description = "Node name, in the form CODE-ORDINAL."
  type        = string
}

variable "node" {
  description = "One value of `topology.nodes`."
  type        = object({ region = string, derp_region_id = number, fqdn = string, birth = object({ generation = number }) })
}

variable "births" {
  description = "First-boot configurations in order of precedence (the node's, then the fleet's): the release (optional), the SSH public keys with root access, and the template version (1). For each field, the first entry that sets it wins."
  type = list(object({
    boot     = optional(number)
    ssh_keys = optional(list(string))
    release  = optional(object({ version = string, artifacts = map(object({ url = string, sha256 = string })) }))
  }))

  validation {
    condition     = alltrue([for birth in var.births : birth.boot == null || birth.boot == 1])
    error_message = "births: template must be 1."
  }

  validation {
    condition     = alltrue(flatten([for birth in var.births : [for key in coalesce(birth.ssh_keys, []) : can(regex("^(ssh|ecdsa|sk)-\\S+ AAAA.*$", trimspace(key)))]]))
    error_message = "births: each entry of ssh_keys must be a one-line public key, as in ~/.ssh/id_ed25519.pub."
  }


  validation {
    condition = alltrue(flatten([for birth in var.births : [for artifact in birth.release == null ? [] : values(birth.release.artifacts) :
      can(regex("^(https|file)://[A-Za-z0-9._~:/?&=%+@-]+\\.(deb|tar\\.gz|tar\\.xz|tar\\.zst)$", artifact.url)) && can(regex("^[0-9a-f]{64}$", artifact.sha256))
    ]]))
    error_message = "births: each artifact must have the https URL of a Debian package or archive, and its SHA-256 as 64 lower-case hex digits."
  }
}

variable "machine" {
  description = "Machine type and image, in the cloud's terms (null: the default), and `arch` (amd64 or arm64). Changing the type or image replaces the machine. `former_type` and `former_image` are the defaults of release 0.1.0."
  type        = object({ type = string, image = string, arch = optional(string, "amd64"), former_type = optional(string), former_image = optional(string) })

  validation {
    condition     = alltrue([for birth in var.births : birth.release == null || can(birth.release.artifacts["linux-${var.machine.arch}"])])
    error_message = "machine.arch: the release has no artifact for linux-${var.machine.arch}. Add one, or choose another architecture."
  }
}

variable "nonce" {
  description = "Single-use secret (64 hex digits) with which the machine proves its identity to receive the mesh key."
  type        = string
}

variable "format" {
  description = "Output format: `cloud-init` for a cloud's user data, or `files` for machines that are provisioned another way."
  type        = string
  default     = "cloud-init"

  validation {
    condition     = contains(["cloud-init", "files"], var.format)
    error_message = "format must be cloud-init or files."
  }
}
