output "policy" {
  description = "Absolute path of the policy, and the digest of it and its files. Null without a policy."
  value       = var.policy == null ? null : { file = local.file, digest = sha256(jsonencode([local.text, local.digests])) }
}
