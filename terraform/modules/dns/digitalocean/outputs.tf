output "fqdns" {
  description = "Published DNS names."
  value       = distinct([for key in sort(keys(var.records)) : var.records[key].name])
  depends_on  = [digitalocean_record.value]
}
