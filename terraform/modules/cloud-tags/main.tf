# Decides whether a cloud machine is replaced. README.md explains why the cloud, and not the state, records what it was created from.

locals {
  node_tag = "causeway-node-${substr(sha256(var.seed.id), 0, 32)}"
  boot_tag = "causeway-boot-${substr(var.declared.identity, 0, 32)}"
  tags     = concat([local.boot_tag], distinct([for key in var.declared.account_keys : "causeway-key-${substr(sha256(key), 0, 32)}"]))

  # No machine has tags before the first apply. The lookup for a new node is not even known yet.
  is_first_plan = var.first_plan == plantimestamp()
  found         = local.is_first_plan ? toset([]) : toset([for tag in var.found : tag if can(regex("^causeway-(boot|key)-", tag))])
  is_outdated   = anytrue([for tag in local.found : !contains(local.tags, tag)])

  # Providers store the text (AWS), or its SHA-1 in hex (DigitalOcean) or in base64 (Hetzner), for which HCL has no function.
  # The update that adds the tags clears a digest, and Terraform repeats the check after that.
  sha1     = sha1(var.declared.user_data)
  alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
  sextets  = regexall(".{6}", format("%0160b00", parseint(local.sha1, 16)))
  stored_forms = [
    "", var.declared.user_data, local.sha1, "${join("", [for bits in local.sextets : substr(local.alphabet, parseint(bits, 2), 1)])}=",
  ]
  is_as_declared = alltrue(concat(
    [contains(local.stored_forms, var.created.user_data)],
    [for key in compact(var.created.account_keys) : contains(var.declared.account_keys, key)],
  ))
}

# HCL cannot ask whether a value is unknown. The trigger is constant, so a plan replaces this only if `found` is unknown.
# The machine must not depend on these two: a new node's resources in another module would wait until all old machines are destroyed.
resource "terraform_data" "lookup" {
  triggers_replace = substr(jsonencode(var.found), 0, 0)
  input            = plantimestamp()

  lifecycle {
    ignore_changes = [input]
  }
}

resource "terraform_data" "first_lookup" {
  input      = plantimestamp()
  depends_on = [terraform_data.lookup]

  lifecycle {
    ignore_changes = [input]
  }
}
