variable "regions" {
  description = "Regions by code: DERP region ID (900 to 999), title, coordinates, target (hetzner or aws), that cloud's location name, number of nodes and number of voters. Increase a node's generation in `births` to replace its machine. `config` and `release` apply to its nodes only."
  type        = any
  default = {
    nbg = { derp_region_id = 901, title = "Nuremberg", latitude = 49.5, longitude = 11.1, target = "hetzner", location = "nbg1", nodes = 1, voters = 1 }
    hel = { derp_region_id = 902, title = "Helsinki", latitude = 60.2, longitude = 24.9, target = "hetzner", location = "hel1", nodes = 1, voters = 1 }
    sao = { derp_region_id = 903, title = "São Paulo", latitude = -23.5, longitude = -46.6, target = "aws", location = "sa-east-1", nodes = 1, voters = 1 }
  }

  validation {
    condition     = alltrue([for region in var.regions : contains(["hetzner", "aws"], region.target)])
    error_message = "regions: each target must be hetzner or aws."
  }
}

variable "machines" {
  description = "Machine settings by region code: the `settings` of `region/hetzner` or `region/aws`."
  type        = any
  default     = {}
}

variable "zone" {
  description = "Route 53 hosted zone that contains `fleet.domain`. If null, publish the `dns_records` output yourself; with `acme`, the apply prints the records and waits for them."
  type        = string
  default     = null
}
