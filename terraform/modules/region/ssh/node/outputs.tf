output "machine" {
  description = "The node's machine, in the format that all region modules share."
  value = {
    region         = var.node.region
    ordinal        = var.node.ordinal
    derp_region_id = var.node.derp_region_id
    fqdn           = var.node.fqdn
    voter          = var.node.voter
    id             = "${var.name} ${var.node.birth.generation}"
    public_ipv4    = var.host.ipv4
    public_ipv6    = var.host.ipv6
    internal       = "${var.host.ipv4 != null ? var.host.ipv4 : "[${var.host.ipv6}]"}:${var.ports.internal}"
  }
}

output "ssh" {
  description = "Values of `--machine` and `--node` for `causeway machine`. They contain no secrets."
  value       = { machine = jsonencode(local.machine), node = jsonencode(local.wanted), is_existing = true }
}
