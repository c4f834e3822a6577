# Pure: no resource, no provider. Local values are stored in neither the plan nor the state.

locals {
  file = var.policy == null ? null : abspath(pathexpand(var.policy))
  text = try(file(local.file), "")

  # Terraform cannot parse TOML, so this finds the basic or literal string after each `_file =`. A match in a comment is harmless.
  strings = regexall("_file[\"']?[ \\t]*=[ \\t]*(?:(?:\"\"\"\\s*|\")((?:[^\"\\\\\\n]|\\\\.)*)\"|(?:'''\\s*|')([^'\\n]*)')", local.text)
  names   = [for string in local.strings : string[0] == null ? string[1] : try(jsondecode("\"${string[0]}\""), string[0])]

  # A name may also refer to the policy's own `[files]`. `causeway` reports a file that is missing.
  digests = [for name in local.names : try(filesha256(startswith(name, "/") ? name : "${dirname(local.file)}/${name}"), "")]
}
