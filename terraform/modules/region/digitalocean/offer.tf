# What DigitalOcean can create here at the time of the plan.

data "digitalocean_regions" "all" {}

data "digitalocean_images" "all" {}

locals {
  sizes  = { for region in data.digitalocean_regions.all.regions : region.slug => sort(region.sizes) if region.available }
  images = [for image in data.digitalocean_images.all.images : image if contains(image.regions, var.region.location)]
  # Marketplace images are valid too, but too many to list.
  systems = sort([for image in local.images : image.slug if can(regex("^(debian|ubuntu)-[0-9-]+-x64$", image.slug))])

  image = coalesce(var.settings.image, "debian-13-x64")

  offer = {
    image = local.image
    # Nothing is checked against an empty list.
    problems = length(local.sizes) == 0 ? [] : !contains(keys(local.sizes), var.region.location) ? [
      "DigitalOcean has no available region ${var.region.location}. Choose `location` from: ${join(", ", keys(local.sizes))}."
      ] : compact([
        contains(local.sizes[var.region.location], var.settings.size) ? "" : "The size ${var.settings.size} is not available in ${var.region.location}. Choose `size` from: ${join(", ", local.sizes[var.region.location])}.",
        anytrue([for image in local.images : contains([image.slug, tostring(image.id)], local.image)]) ? "" : "There is no image ${local.image} in ${var.region.location}. Choose `image` from: ${join(", ", local.systems)}.",
    ])
  }
}
