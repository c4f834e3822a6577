variable "fleet" {
  description = "Fleet name, DNS domain of the nodes, and ports. `listeners` adds listeners, keyed by configuration section, such as `operator`."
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
  })
}

variable "code" {
  description = "Region code."
  type        = string
}

variable "region" {
  description = "One value of the `regions` map of `topology`."
  type = object({
    derp_region_id = number
    title          = string
    latitude       = optional(number)
    longitude      = optional(number)
    target         = string
    nodes          = number
    voters         = optional(number, 0)
    births = optional(map(object({
      generation = optional(number, 1)
    })), {})
  })

  validation {
    condition     = var.region.target == "ssh"
    error_message = "region.target must be ssh: this module only uses existing machines."
  }
}

variable "nodes" {
  description = "Nodes of the region by name, from `topology.nodes_by_region`."
  type = map(object({
    region         = string
    ordinal        = number
    derp_region_id = number
    fqdn           = string
    voter          = bool
    birth          = object({ generation = number })
  }))
}

variable "settings" {
  description = "Machine settings. For each node, `hosts` has the SSH `host`, `port` and `user` (root, or a user with passwordless sudo), the `host_key`, and `ipv4` or `ipv6` if `host` is a DNS name. `release` is installed on new machines. `mesh_key_file` and `key_file` (the SSH private key; null uses the SSH agent) are local paths. With `acme`, certificates come from an ACME CA. `config` has extra node configuration sections."
  type = object({
    hosts = map(object({
      host     = string
      port     = optional(number, 22)
      user     = optional(string, "root")
      host_key = string
      ipv4     = optional(string)
      ipv6     = optional(string)
    }))
    release       = object({ version = string, source = string, sha256 = string })
    mesh_key_file = string
    key_file      = optional(string)
    acme          = optional(object({ directory = optional(string), contact = optional(string, "") }))
    config        = optional(any, {})
  })

  validation {
    condition     = alltrue([for name in keys(var.nodes) : contains(keys(var.settings.hosts), name)])
    error_message = "settings.hosts has no machine for ${join(", ", [for name in keys(var.nodes) : name if !contains(keys(var.settings.hosts), name)])}. Add an entry for each node name."
  }

  validation {
    condition     = alltrue([for name, host in var.settings.hosts : host.ipv4 != null || host.ipv6 != null || can(cidrhost("${host.host}/32", 0)) || strcontains(host.host, ":") if contains(keys(var.nodes), name)])
    error_message = "${join(", ", [for name, host in var.settings.hosts : "hosts.${name}" if host.ipv4 == null && host.ipv6 == null && !can(cidrhost("${host.host}/32", 0)) && !strcontains(host.host, ":")])}: if host is a DNS name, also set ipv4 or ipv6, so that clients can reach the node without DNS."
  }

  validation {
    condition     = alltrue([for name, host in var.settings.hosts : can(regex("(ssh|ecdsa|sk)-[^ \\s]+ +AAAA[A-Za-z0-9+/=]+", host.host_key)) if contains(keys(var.nodes), name)])
    error_message = "${join(", ", [for name, host in var.settings.hosts : "hosts.${name}" if !can(regex("(ssh|ecdsa|sk)-[^ \\s]+ +AAAA[A-Za-z0-9+/=]+", host.host_key))])}: host_key must be the machine's SSH host key, such as `ssh-ed25519 AAAA...`. Copy it from /etc/ssh/ssh_host_ed25519_key.pub, or run `ssh-keyscan -t ed25519 HOST`."
  }

  validation {
    # It is null in a destroy without the file.
    condition     = var.settings.release.sha256 == null || can(regex("^[0-9a-f]{64}$", var.settings.release.sha256))
    error_message = "settings.release.sha256 must be 64 hex digits, as printed by `sha256sum`."
  }
}
