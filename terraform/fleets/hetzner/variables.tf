variable "regions" {
  description = "Regions by code: DERP region ID (900 to 999), title, coordinates, Hetzner location, number of nodes and number of voters. Increase a node's generation in `births` to replace its machine. `config` and `release` apply to its nodes only."
  type        = any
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
