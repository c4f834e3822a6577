server_url: http://127.0.0.1:8080
listen_addr: 127.0.0.1:8080
metrics_listen_addr: 127.0.0.1:9090
disable_check_updates: true
unix_socket: /srv/manager/headscale.sock
noise: {private_key_path: /srv/manager/noise.key}
prefixes: {v4: 100.64.0.0/10, v6: "fd7a:115c:a1e0::/48"}
database: {type: sqlite, sqlite: {path: /srv/manager/db.sqlite}}
policy: {mode: file, path: /srv/manager/acl.json}
dns: {magic_dns: true, base_domain: tailnet.example, override_local_dns: false}
derp:
  urls: []
  paths: ["/srv/manager/causeway-derp.yaml"]
  auto_update_enabled: false
  update_frequency: 3h
