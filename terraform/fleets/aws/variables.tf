variable "regions" {
  description = "Regions by code: DERP region ID (900 to 999), title, coordinates, AWS region, number of nodes and number of voters. Increase a node's generation in `births` to replace its machine. `config` and `release` apply to its nodes only."
  type        = any
  default = {
    fra = { derp_region_id = 901, title = "Frankfurt", latitude = 50.1, longitude = 8.7, location = "eu-central-1", nodes = 1, voters = 1 }
    iad = { derp_region_id = 902, title = "Virginia", latitude = 39.0, longitude = -77.5, location = "us-east-1", nodes = 1, voters = 1 }
    sin = { derp_region_id = 903, title = "Singapore", latitude = 1.4, longitude = 103.8, location = "ap-southeast-1", nodes = 1, voters = 1 }
  }
}

variable "machines" {
  description = "Machine settings by region code, with `all` for unlisted regions: `image` (an AMI ID in that region), `image_owner`, `instance_type`, `arch`, `zones`, `network`, `key_name`, `ssh_cidrs` (extra networks with SSH access) and `config` (extra node configuration sections)."
  type        = any
  default     = {}
}

variable "zone" {
  description = "Route 53 hosted zone that contains `fleet.domain`. If null, publish the `dns_records` output yourself; with `acme`, the apply prints the records and waits for them."
  type        = string
  default     = null
}
