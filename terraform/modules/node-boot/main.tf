# What a machine is told at its first boot: who it is, how it proves that, which release it begins with, and who may log in. Never who its peers are,
# and no lasting secret. Another text, apart from the SSH keys, is another machine, so what a published `boot` writes is never changed: tests/user_data.tftest.hcl has its digest.
# Pure: no resource, no provider.

locals {
  release  = try([for birth in var.births : birth.release if birth.release != null][0], null)
  boot     = concat([for birth in var.births : birth.boot if birth.boot != null], [1])[0]
  ssh_keys = concat([for birth in var.births : birth.ssh_keys if birth.ssh_keys != null], [[]])[0]
  artifact = try(local.release.artifacts["linux-${var.machine.arch}"], null)

  # The text must not follow the defaults, which change. With a release, it keeps naming the defaults of 0.1.0.
  machine = {
    type  = coalesce(var.machine.type, local.release == null ? null : var.machine.former_type, "default type")
    image = coalesce(var.machine.image, local.release == null ? null : var.machine.former_image, "default image")
  }
  template = "${path.module}/templates/v${local.boot}"

  # The release brings the unit and its account. The configuration gets its name when the release is there, because a package that finds it starts the node.
  # Without a release, `causeway machine install` does both over SSH.
  files = merge({
    "/etc/causeway/born.toml" = { content = templatefile("${local.template}/born.toml.tftpl", { name = var.name, node = var.node }), mode = "0600" }
    "/etc/causeway/birth"     = { content = "${var.name} ${var.node.birth.generation}\n", mode = "0600" }
    "/etc/causeway/nonce"     = { content = "${var.nonce}\n", mode = "0600" }
    }, {
    for release in local.release == null ? [] : [local.release] : "/etc/causeway/install" => {
      content = templatefile("${local.template}/install.sh.tftpl", { version = release.version, artifact = local.artifact, packaged = endswith(local.artifact.url, ".deb") })
      mode    = "0700"
    }
  })

  arguments = { name = var.name, generation = var.node.birth.generation, machine = local.machine, files = local.files }
  user_data = var.format != "cloud-init" ? null : templatefile("${local.template}/user-data.yaml.tftpl", merge(local.arguments, { ssh_keys = local.ssh_keys }))

  # `operate` changes the keys on the running machine.
  identity = sha256(templatefile("${local.template}/user-data.yaml.tftpl", merge(local.arguments, { ssh_keys = [] })))

  # length() counts characters; base64 has four for three bytes.
  base64 = base64encode(local.user_data == null ? "" : local.user_data)
  bytes  = length(local.base64) / 4 * 3 - length(regexall("=", local.base64))
}
