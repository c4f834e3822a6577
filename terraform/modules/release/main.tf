# Completes a release from its file. Pure: no resource, no provider.

locals {
  is_url = try(startswith(var.release.source, "https://"), false)
  given  = var.release == null ? null : local.is_url ? var.release.source : pathexpand(var.release.source)

  # A match keeps the directory as it was given, so that a relative path suits every checkout.
  is_pattern = !local.is_url && try(strcontains(basename(local.given), "*"), false)
  matches = !local.is_pattern ? [] : [
    for name in fileset(dirname(local.given), basename(local.given)) : "${trimsuffix(local.given, basename(local.given))}${name}"
  ]
  is_resolved = !local.is_pattern || length(local.matches) == 1
  source      = length(local.matches) == 1 ? local.matches[0] : local.given

  # causeway_0.2.0+20261224.1530.8ab36a1_amd64.deb holds the version 0.2.0+8ab36a1.
  named   = try(regex("^causeway_([0-9][^_+]*)(?:\\+[0-9]+\\.[0-9]+\\.([^_]+))?_", basename(local.source)), null)
  derived = try(join("+", compact([local.named[0], try(replace(local.named[1], ".", "-"), "")])), null)

  version = try(coalesce(var.release.version, local.derived), null)
  sha256  = try(coalesce(var.release.sha256), filesha256(local.source), null)
}
