# Converts a root's variables to their types, and refuses an attribute that its type lacks. Pure: no resource, no provider.

module "typed" {
  source = "./typed"

  fleet     = try(var.given.fleet, null)
  regions   = try(var.given.regions, null)
  hosts     = try(var.given.hosts, null)
  headscale = try(var.given.headscale, null)
  acme      = try(var.given.acme, null)
  birth     = try(var.given.birth, null)
  derp_map  = try(var.given.derp_map, null)
  release   = try(var.given.release, null)
}

locals {
  # The path and the value of each attribute, one level after the other. No type is deeper.
  level1 = [for values in [var.given, module.typed.values] : { for key, value in values : key => value }]
  level2 = [for level in local.level1 : merge([for path, value in level : { for key in try(keys(value), []) : "${path}.${key}" => value[key] }]...)]
  level3 = [for level in local.level2 : merge([for path, value in level : { for key in try(keys(value), []) : "${path}.${key}" => value[key] }]...)]
  level4 = [for level in local.level3 : merge([for path, value in level : { for key in try(keys(value), []) : "${path}.${key}" => value[key] }]...)]
  level5 = [for level in local.level4 : merge([for path, value in level : { for key in try(keys(value), []) : "${path}.${key}" => value[key] }]...)]
  paths  = [for side in [0, 1] : flatten([for level in [local.level2, local.level3, local.level4, local.level5] : keys(level[side])])]

  # A region's or a host's `config` and `release` have no place in a map of one type.
  unknown = [for path in setsubtract(local.paths[0], local.paths[1]) : path if !can(regex("^(regions|hosts)\\.[^.]+\\.(config($|\\.)|release($|\\.(source|version|sha256)$))", path))]

  regions = { for code, region in module.typed.values.regions : code => merge(region, { target = try(coalesce(region.target, var.target), "") }) }

  # What is given for each node, the region's first.
  places = merge([for code, region in local.regions : {
    for ordinal in try(range(1, region.nodes + 1), []) : "${code}-${ordinal}" => [var.given.regions[code], try(var.given.hosts["${code}-${ordinal}"], {})]
  }]...)
}

module "release" {
  source   = "../release"
  for_each = { for name, places in local.places : name => places if anytrue([for place in places : try(place.release, null) != null]) }

  release = try(coalesce(each.value[1].release), each.value[0].release)
}
