variable "fleet" {
  description = "Fleet settings, as passed to the region module."
  type = object({
    name      = string
    domain    = string
    ports     = object({ https = number, http = number, stun = number, internal = number })
    listeners = map(object({ port = number, protocol = string }))
    acme      = object({ directory = string, contact = string })
  })
}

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

variable "births" {
  description = "First-boot configurations, as passed to `node-boot`."
  type        = list(object({ boot = number, ssh_keys = list(string), release = object({ version = string, artifacts = map(object({ url = string, sha256 = string })) }) }))
}

variable "region" {
  description = "Cloud location, title and coordinates (in degrees) of the node's region."
  type        = object({ location = string, title = string, latitude = number, longitude = number })
}

variable "labels" {
  description = "Tag with which the firewalls select the machine."
  type        = map(string)
}

variable "placement_group_id" {
  description = "ID of the placement group that spreads machines over different hosts."
  type        = number
}

variable "settings" {
  description = "Machine settings, as in the region module's `settings`."
  type        = object({ server_type = string, image = string, arch = string, ssh_keys = list(string), config = any })
}

variable "offer" {
  description = "What the cloud offers now: the `type` and `image` of a new machine whose settings name none, and the `problems` that would keep it from being created."
  type        = object({ type = optional(string), image = optional(string), problems = optional(list(string), []) })
  default     = {}
}

variable "operator" {
  description = "Operator settings, as passed to the region module."
  type        = object({ cidrs = list(string), mesh_key_file = string, state_dir = string, ssh_key_file = optional(string), release = optional(object({ version = string, source = string, sha256 = string })) })
}

variable "cli" {
  description = "Path of the `causeway` program, or its name on the PATH."
  type        = object({ path = string })
}
