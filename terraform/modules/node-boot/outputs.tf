output "user_data" {
  description = "First-boot data of the machine, for cloud-init. Null with `format = \"files\"`."
  value       = local.user_data

  precondition {
    condition     = local.bytes <= 12000
    error_message = "${var.name}: the first-boot data is ${local.bytes} bytes, but the limit is 12000 (clouds accept at most 16384). Use fewer ssh_keys."
  }
}

output "files" {
  description = "First-boot data as a map from path to content and mode. With a release, run `/etc/causeway/install` after writing the files."
  value       = local.files
}

output "bytes" {
  description = "Size of `user_data` in bytes."
  value       = local.bytes
}

output "identity" {
  description = "Digest of the first-boot data without the SSH keys. A change of it must replace the machine."
  value       = local.identity
}

output "ssh_keys" {
  description = "Public SSH keys that may log in to the machine."
  value       = local.ssh_keys
}
