variable "regions" {
  description = "Regions by code: DERP region ID (900 to 999), title, coordinates, DigitalOcean region, number of nodes and number of voters. Increase a node's generation in `births` to replace its machine. `config` and `release` apply to its nodes only."
  type        = any
  default = {
    fra = { derp_region_id = 901, title = "Frankfurt", latitude = 50.1, longitude = 8.7, location = "fra1", nodes = 1, voters = 1 }
    nyc = { derp_region_id = 902, title = "New York", latitude = 40.7, longitude = -74.0, location = "nyc3", nodes = 1, voters = 1 }
    sgp = { derp_region_id = 903, title = "Singapore", latitude = 1.4, longitude = 103.8, location = "sgp1", nodes = 1, voters = 1 }
  }
}

variable "machines" {
  description = "Machine settings by region code, with `all` for unlisted regions: `size`, `image`, `ssh_keys` (IDs of keys in the account), `ssh_cidrs` (extra networks with SSH access) and `config` (extra node configuration sections)."
  type        = any
  default     = {}
}

variable "zone" {
  description = "DigitalOcean domain that contains `fleet.domain`. If null, publish the `dns_records` output yourself; with `acme`, the apply prints the records and waits for them."
  type        = string
  default     = null
}
