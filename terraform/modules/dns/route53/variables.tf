variable "zone" {
  description = "Name of the existing Route 53 hosted zone, such as example.net. The registrar must already delegate to it."
  type        = string
}

variable "records" {
  description = "DNS records to create, from `plan.dns_records`."
  type        = map(object({ name = string, type = string, ttl = number, values = list(string) }))

  validation {
    condition     = alltrue([for record in values(var.records) : endswith(record.name, ".${var.zone}")])
    error_message = "records: each name must be inside the zone. Set fleet.domain to a subdomain of ${var.zone}."
  }
}
