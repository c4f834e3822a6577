# Forms the fleet, and keeps it as declared. Each plan reads the servers, and shows the steps that its apply takes.

locals {
  status_file = "${var.state_dir}/status.json"

  link_machine = try(var.headscale.ssh, null) == null ? null : {
    name = "headscale"
    ssh = merge(var.headscale.ssh, {
      host_key = regex("(?:ssh|ecdsa|sk)-[^ \\s]+ +AAAA[A-Za-z0-9+/=]+", var.headscale.ssh.host_key)
      key_file = var.ssh_key_file
    })
  }

  nodes = { for name, place in merge(var.ssh, var.local) : name => {
    machine  = try(jsondecode(place.machine), null)
    node     = jsondecode(place.node)
    ssh_keys = try(place.ssh_keys, null)
    release  = try(var.overrides[name].release, null)
    configs  = try(var.overrides[name].configs, [])
  } }

  # It is no secret, but a plan would print all of it.
  declaration = sensitive(jsonencode({
    name          = var.fleet.name
    nodes         = values(local.nodes)
    voters        = var.plan.voters
    seeds         = values(var.machines)[*].internal
    release       = var.release
    mesh_key_file = var.mesh_key_file
    policy        = var.policy == null ? null : pathexpand(var.policy)
    derp_map      = local.derp_map
    headscale = var.headscale == null ? null : {
      url            = var.headscale.url
      allow_http     = var.headscale.allow_http
      machine        = local.link_machine
      public_relays  = var.headscale.public_relays
      link_arguments = var.headscale.link_arguments
    }
    cli         = var.cli.path
    state_dir   = var.local == null ? null : var.state_dir
    leash       = var.leash
    status_file = local.status_file
    wait        = var.wait
    watch       = var.watch

    overwrite_revocations = var.overwrite_revocations
    take_over             = var.take_over
    give_up               = var.give_up
  }))

  dns_records = flatten([
    for record in values(var.external_dns_records) : [for value in record.values : "${record.name}. ${record.ttl} IN ${record.type} ${value}"]
  ])

  # The nodes know regions by number.
  region_ids = { for machine in var.machines : machine.region => machine.derp_region_id... }

  # What is left out has the fleet's default, which only the fleet knows; so it must not be there as null.
  derp_map = var.derp_map == null ? null : jsonencode({
    for field, value in merge(var.derp_map, {
      single_region = var.derp_map.single_region == null ? null : { for field, value in var.derp_map.single_region : field => value if value != null }
      regions = {
        for key, region in var.derp_map.regions : try(local.region_ids[key][0], key) => {
          for field, value in merge(region, {
            balancer = region.balancer == null ? null : { for field, value in region.balancer : field => value if value != null }
          }) : field => value if value != null
        }
      }
    }) : field => value if value != null
  })
}

data "causeway_steps" "this" {
  fleet      = local.declaration
  depends_on = [terraform_data.place]

  # Terraform prints this after each read, and so before the apply waits for certificates.
  name = length(local.dns_records) == 0 ? "" : "certificates need these DNS records: ${join(", ", local.dns_records)}"
}

resource "causeway_fleet" "this" {
  fleet    = local.declaration
  proposal = data.causeway_steps.this.json

  # This is known even while a new cloud machine makes the steps unknown.
  summary = {
    name = var.fleet.name
    nodes = { for name, machine in var.machines : name => {
      region_id  = machine.derp_region_id
      generation = try(local.nodes[name].node.generation, null)
      voter      = machine.voter
      server     = machine.internal
    } }
    mesh_key   = var.mesh_key_file == null ? null : try(substr(filesha256(var.mesh_key_file), 0, 8), null)
    has_policy = var.policy != null || var.headscale != null
  }

  lifecycle {
    postcondition {
      # The loop keeps Terraform from printing the message twice.
      condition     = alltrue([for fleet in [self] : fleet.failure == ""])
      error_message = self.failure
    }
  }
}

# In the state of each earlier release, one of these lives as long as the fleet.
moved {
  from = terraform_data.removal_check
  to   = terraform_data.teardown
}

moved {
  from = terraform_data.teardown[0]
  to   = causeway_fleet.this
}
