output "release" {
  description = "The release with all its fields, or null."
  value       = var.release == null ? null : { version = local.version, source = local.source, sha256 = local.sha256 }

  precondition {
    condition     = !local.is_pattern || length(local.matches) > 0
    error_message = "release.source: no file matches ${coalesce(local.given, "-")}. `make package` builds the package in target/package."
  }
  precondition {
    condition     = length(local.matches) <= 1
    error_message = "release.source: ${length(local.matches)} files match ${coalesce(local.given, "-")}. Name one of them, or remove the others:\n  ${join("\n  ", local.matches)}"
  }
  precondition {
    condition     = var.release == null || !local.is_resolved || local.sha256 != null
    error_message = local.is_url ? "release.sha256 is required with a URL." : "release.source: cannot read ${coalesce(local.source, "-")}. `make package` builds the package in target/package."
  }
  precondition {
    condition     = var.release == null || !local.is_resolved || local.version != null
    error_message = "release.version is required, because the file is not named as by `make package`. Set it to what `causewayd --version` prints after the program's name."
  }
}
