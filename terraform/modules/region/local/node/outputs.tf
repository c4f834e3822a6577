output "machine" {
  description = "The node's machine, in the format that all region modules share."
  value = {
    region         = var.node.region
    ordinal        = var.node.ordinal
    derp_region_id = var.node.derp_region_id
    fqdn           = var.node.fqdn
    voter          = var.node.voter
    id             = terraform_data.process.id
    public_ipv4    = var.address
    public_ipv6    = null
    internal       = "${var.address}:${var.ports.internal}"
  }
  depends_on = [terraform_data.region, terraform_data.member]
}

output "config" {
  description = "Node configuration, as JSON."
  value       = jsonencode(local.config)
}
