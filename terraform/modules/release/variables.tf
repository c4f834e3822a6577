variable "release" {
  description = "A Debian package or archive: `source` (an https URL, or a local path whose file name may contain `*`), and optionally `version` (default: from the file name) and `sha256` (default: that of the local file)."
  type        = object({ source = string, version = optional(string), sha256 = optional(string) })
}
