output "policy" {
  description = "Path of the policy, absolute (`file`) and as given (`path`), and the digest of it and its files. Null without a policy."
  value       = var.policy == null ? null : { file = local.file, path = pathexpand(var.policy), digest = sha256(jsonencode([local.text, local.digests])) }
}
