variables {
  name      = "fra-1"
  node      = { region = "fra", ordinal = 1, derp_region_id = 901, fqdn = "fra-1.relay.example.net", voter = true, birth = { generation = 1 } }
  addresses = { ipv4 = "192.0.2.1" }
  ports     = { https = 443, http = 80, stun = 3478, internal = 7443 }
  region    = { code = "fra", title = "Frankfurt" }
}

run "a_node_is_told_who_it_is_and_nothing_of_its_peers" {
  command = plan

  assert {
    condition = jsondecode(jsonencode(output.config)) == {
      name      = "fra-1"
      region    = { id = 901, code = "fra", name = "Frankfurt", latitude = null, longitude = null }
      advertise = { host_name = "fra-1.relay.example.net", ipv4 = "192.0.2.1", ipv6 = null, can_port80 = true }
      derp      = { listen = "0.0.0.0:443", plain_http_listen = "0.0.0.0:80" }
      stun      = { listen = "0.0.0.0:3478" }
      mesh      = { listen = "0.0.0.0:7443" }
      tls       = { self_signed = true }
    }
    error_message = "wrong configuration: ${jsonencode(output.config)}"
  }
}

run "what_an_operator_says_is_added_to_a_section_and_his_word_on_tls_stands_alone" {
  command = plan

  variables {
    addresses = { ipv6 = "2001:db8::1" }
    listeners = { operator = { port = 7444 } }
    config    = { tls = { acme = { contact = "a@example.net" } }, stun = { require_software = false }, operator = { socket = "/s" } }
  }

  assert {
    condition = jsonencode([for section in ["tls", "stun", "operator"] : output.config[section]]) == jsonencode([
      { acme = { contact = "a@example.net" } },
      { listen = "[::]:3478", require_software = false },
      { listen = "[::]:7444", socket = "/s" },
    ])
    error_message = "wrong configuration: ${jsonencode(output.config)}"
  }
}

run "a_node_of_a_cloud_gets_its_certificate_by_acme_and_its_peers_by_dns" {
  command = plan

  variables {
    acme  = { contact = "a@example.net" }
    peers = ["peers.relay.example.net:7443"]
  }

  assert {
    condition     = jsonencode([output.config.tls, output.config.discovery]) == jsonencode([{ acme = { contact = "a@example.net", directory = null } }, { dns = var.peers }])
    error_message = "wrong configuration: ${jsonencode(output.config)}"
  }
}

run "a_node_with_only_ipv6_and_no_dns_advertises_its_address" {
  command = plan

  variables {
    addresses = { ipv6 = "2001:db8::1" }
    listeners = { tx3 = { port = 7000 } }
  }

  assert {
    condition     = output.config.advertise.ipv4 == "none" && output.config.tx3.advertise == "[2001:db8::1]:7000"
    error_message = "wrong configuration: ${jsonencode(output.config)}"
  }
}
