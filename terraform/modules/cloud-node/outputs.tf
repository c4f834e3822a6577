output "ssh" {
  description = "Values of `--machine` and `--node` for `causeway machine`. They contain no secrets."
  value       = { machine = local.machine, node = local.node }
}

output "install" {
  description = "Command that waits for the new machine and enrols it. Append `ssh.node` as the last argument, and set CAUSEWAY_NONCE to the nonce."
  value       = [var.cli.path, "machine", "install", "--wait", "10m", "--machine", local.machine, "--node"]
}

output "leave" {
  description = "Command for a destroy provisioner that drains the node before its machine is replaced."
  value       = { interpreter = [var.cli.path, "machine", "remove", "--successor", "--machine"], command = local.machine }
}
