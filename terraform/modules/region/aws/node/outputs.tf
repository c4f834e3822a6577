output "machine" {
  description = "The node's machine, in the format that all region modules share."
  value = {
    region         = var.node.region
    ordinal        = var.node.ordinal
    derp_region_id = var.node.derp_region_id
    fqdn           = var.node.fqdn
    voter          = var.node.voter
    id             = aws_instance.machine.id
    public_ipv4    = local.ipv4
    public_ipv6    = local.ipv6
    internal       = "${local.ipv4}:${var.fleet.ports.internal}"
    first_boot     = sha256(module.boot.user_data)
  }
}

output "ssh" {
  description = "Values of `--machine` and `--node` for `causeway machine`. They contain no secrets."
  value       = merge(module.commands.ssh, { ssh_keys = module.boot.ssh_keys })
  depends_on  = [terraform_data.member]
}
