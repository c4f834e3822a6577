# What Hetzner can create here at the time of the plan.

data "hcloud_server_types" "all" {}

data "hcloud_images" "all" {
  with_architecture  = [local.architecture]
  include_deprecated = true
}

locals {
  architecture = var.settings.arch == "arm64" ? "arm" : "x86"
  # The smallest type of each line, cheapest first. Each location has only some of the lines, and they sell out.
  small_types = var.settings.arch == "arm64" ? ["cax11"] : ["cx23", "cpx12", "cpx11", "cpx22"]

  locations = sort(distinct(flatten([for type in data.hcloud_server_types.all.server_types : type.locations[*].name])))
  types = sort([
    for type in data.hcloud_server_types.all.server_types : type.name
    if type.architecture == local.architecture && anytrue([for at in type.locations : at.name == var.region.location && at.available])
  ])
  images = sort(compact(data.hcloud_images.all.images[*].name))

  type  = coalesce(var.settings.server_type, concat([for type in local.small_types : type if contains(local.types, type)], local.small_types)[0])
  image = coalesce(var.settings.image, "debian-13")

  offer = {
    type  = local.type
    image = local.image
    # Nothing is checked against an empty list.
    problems = length(local.locations) == 0 ? [] : !contains(local.locations, var.region.location) ? [
      "Hetzner has no location ${var.region.location}. Choose `location` from: ${join(", ", local.locations)}."
      ] : compact([
        contains(local.types, local.type) ? "" : "The server type ${local.type} is not available in ${var.region.location}. Choose `server_type` from: ${coalesce(join(", ", local.types), "none in stock")}.",
        contains(concat(local.images, [for image in data.hcloud_images.all.images : tostring(image.id)]), local.image) ? "" : "There is no image ${local.image}. Choose `image` from: ${join(", ", local.images)}.",
    ])
  }
}
