output "drift" {
  description = "What differs from the declared fleet, one line each. Empty if nothing does."
  value       = local.drift
}
