# What AWS can create here at the time of the plan.

data "aws_availability_zones" "offered" {
  region = local.location

  filter {
    name   = "zone-type"
    values = ["availability-zone"]
  }
}

# Subnets cannot move, so the default stays if the account gains a zone.
resource "terraform_data" "default_zones" {
  input = length(local.offered_zones) < 2 ? ["a", "b"] : slice(local.offered_zones, 0, 2)

  lifecycle {
    ignore_changes = [input]
  }
}

data "aws_ec2_instance_type_offerings" "offered" {
  # Not `local.zones`: a data source that depends on a new resource is not read until the apply.
  for_each = toset(length(local.offered_zones) == 0 ? ["a", "b"] : local.offered_zones)

  region        = local.location
  location_type = "availability-zone"

  filter {
    name   = "location"
    values = ["${local.location}${each.key}"]
  }
}

# Newest first.
data "aws_ami_ids" "debian" {
  region = local.location
  owners = ["136693071363"] # The Debian project.

  filter {
    name   = "name"
    values = ["debian-13-${var.settings.arch}-*"]
  }
}

data "aws_ami_ids" "named" {
  count = var.settings.image == null ? 0 : 1

  region             = local.location
  owners             = compact(["self", "amazon", "aws-marketplace", "136693071363", var.settings.image_owner])
  include_deprecated = true

  filter {
    name   = "image-id"
    values = [var.settings.image]
  }
}

locals {
  offered_zones = sort([for name in data.aws_availability_zones.offered.names : trimprefix(name, local.location)])
  zones         = var.settings.zones != null ? var.settings.zones : tolist(terraform_data.default_zones.input)

  types  = { for zone, offered in data.aws_ec2_instance_type_offerings.offered : zone => sort(offered.instance_types) if contains(local.zones, zone) }
  family = split(".", var.settings.instance_type)[0]
  debian = try(data.aws_ami_ids.debian.ids[0], null)

  offer = {
    # The problems fail the plan of a machine that would get the placeholder.
    image = coalesce(local.debian, "ami-none")
    problems = compact(concat(
      # A zone has hundreds of types, so only those of the same family are listed, or else the burstable ones.
      [for zone, types in local.types : format(
        "The instance type %s is not offered in %s%s. Choose other `zones`, or an `instance_type` such as: %s.", var.settings.instance_type, local.location, zone,
        join(", ", coalescelist([for type in types : type if startswith(type, "${local.family}.")], [for type in types : type if startswith(type, "t")], types)),
      ) if length(types) > 0 && !contains(types, var.settings.instance_type)],
      [for named in data.aws_ami_ids.named : "There is no image ${var.settings.image} in ${local.location}. Set `image_owner`, or omit `image` for Debian 13 (${coalesce(local.debian, "not found")})." if length(named.ids) == 0],
      [var.settings.image == null && local.debian == null ? "There is no Debian 13 image in ${local.location}. Set `image` to an AMI ID." : ""],
    ))
  }
}
