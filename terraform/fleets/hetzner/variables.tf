variable "fleet" {
  description = "Fleet name, DNS domain of the nodes, and ports. `listeners` adds listeners, keyed by configuration section. `labels` are applied to every resource that supports them."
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

variable "acme" {
  description = "ACME settings for the node certificates. `{ contact = \"ops@example.net\" }` uses Let's Encrypt and accepts its terms of service. If null, nodes use self-signed certificates."
  type = object({
    directory = optional(string)
    contact   = optional(string, "")
  })
  default = null
}

variable "birth" {
  description = "First-boot configuration: `ssh_keys` (the public keys of everyone who runs Terraform) and optionally `release`, which machines download at first boot (a version and, per platform, the URL and SHA-256 of a Debian package or archive). A change of `ssh_keys` is applied to the running machines; any other change replaces every machine."
  type = object({
    ssh_keys = list(string)
    release  = optional(object({ version = string, artifacts = map(object({ url = string, sha256 = string })) }))
  })
}

variable "release" {
  description = "Release to run: `source`, the local path or https URL of a Debian package or archive. `version` defaults to that in the file name, and `sha256` to that of a local file. A local file name may contain `*`, which must match exactly one file. A change triggers a rolling upgrade. If null, nodes run the release in `birth`."
  type        = object({ source = string, version = optional(string), sha256 = optional(string) })
  default     = null

  validation {
    condition     = var.release != null || var.birth.release != null
    error_message = "release is required, such as { source = \"causeway_*_amd64.deb\" }, unless birth.release names a package to download."
  }
}

variable "regions" {
  description = "Regions by code: DERP region ID (900 to 999), title, coordinates, Hetzner location, number of nodes and number of voters. Increase a node's generation in `births` to replace its machine."
  type = map(object({
    derp_region_id = number
    title          = string
    latitude       = optional(number)
    longitude      = optional(number)
    target         = optional(string, "hetzner")
    location       = string
    nodes          = number
    voters         = optional(number, 0)
    births = optional(map(object({
      generation = optional(number, 1)
      release    = optional(object({ version = string, artifacts = map(object({ url = string, sha256 = string })) }))
    })), {})
  }))
  default = {
    nbg = { derp_region_id = 901, title = "Nuremberg", latitude = 49.5, longitude = 11.1, location = "nbg1", nodes = 1, voters = 1 }
    hel = { derp_region_id = 902, title = "Helsinki", latitude = 60.2, longitude = 24.9, location = "hel1", nodes = 1, voters = 1 }
    ash = { derp_region_id = 903, title = "Ashburn", latitude = 39.0, longitude = -77.5, location = "ash", nodes = 1, voters = 1 }
  }
}

variable "machines" {
  description = "Machine settings by region code, with `all` for unlisted regions: `server_type`, `image`, `arch`, `ssh_keys` (names of keys in the project), `ssh_cidrs` (extra networks with SSH access) and `config` (extra node configuration sections)."
  type        = any
  default     = {}
}

variable "zone" {
  description = "Hetzner DNS zone that contains `fleet.domain`. If null, publish the `dns_records` output yourself; with `acme`, the apply prints the records and waits for them."
  type        = string
  default     = null
}

variable "operator_cidrs" {
  description = "Networks of the operators and of the machine that runs Terraform, such as [\"192.0.2.7/32\"]. They may reach the SSH, mesh and operator ports."
  type        = list(string)

  validation {
    condition     = anytrue([for cidr in var.operator_cidrs : can(cidrnetmask(cidr))])
    error_message = "operator_cidrs must include the IPv4 address that Terraform connects from, such as 192.0.2.7/32, so that it can reach the machines."
  }
}

variable "mesh_key_file" {
  description = "Path of the local mesh key file, from `causeway mesh-key new`. Changing its content rotates the key without disconnecting clients."
  type        = string
  default     = "mesh.key"
}

variable "ssh_key_file" {
  description = "Path of the local SSH private key for the machines. If null, the SSH agent is used."
  type        = string
  default     = null
}

variable "config" {
  description = "Extra configuration sections for every node (see `node/config.example.toml`), such as { limits = { connections = 50000 } }. A region's `config` in `machines` is merged into them."
  type        = any
  default     = {}
}

variable "headscale" {
  description = "Headscale server. The fleet admits only the clients of `url`, unless `policy` is set. With `ssh`, the apply also installs a managed link there: `public_relays` is drop (the default for a new link), fallback or keep, and `link_arguments` are passed to `causeway link`."
  type = object({
    url            = string
    allow_http     = optional(bool, false)
    ssh            = optional(object({ host = string, port = optional(number, 22), user = optional(string, "root"), host_key = string }))
    public_relays  = optional(string)
    link_arguments = optional(list(string), [])
  })
  default = null
}

variable "policy" {
  description = "Path of the local fleet policy (TOML), which must have `[admission]`. A change to it, or to a file that it names, is applied without restarts. If null, the policy is not managed."
  type        = string
  default     = null
}

variable "derp_map" {
  description = "DERP map settings, with the fields of `causeway derpmap settings`; `regions` is keyed by code. If null, the settings are not managed; a new fleet uses mode `plain`."
  type        = any
  default     = null
}

variable "state_dir" {
  description = "Local directory for the fleet's status and the SSH host keys of its machines."
  type        = string
  default     = ".fleet"
}

variable "watch" {
  description = "Time that the fleet must stay healthy before a rolling upgrade moves to the next node."
  type        = string
  default     = "10s"
}

variable "cli" {
  description = "Path of the `causeway` program, or its name on the PATH."
  type        = object({ path = string })
  default     = { path = "causeway" }
}

variable "overwrite_revocations" {
  description = "Whether an apply may undo a hand edit that has withdrawn access, such as a key removed with `causeway policy`. Set it for one apply, with `-var`."
  type        = bool
  default     = false
}
