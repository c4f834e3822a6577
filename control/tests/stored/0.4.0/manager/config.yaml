server_url: https://hs.example.com
listen_addr: 0.0.0.0:443
metrics_listen_addr: 127.0.0.1:9090
grpc_listen_addr: 127.0.0.1:50443
tls_cert_path: /srv/web.pem
tls_key_path: /srv/web.key
disable_check_updates: true
unix_socket: /var/run/headscale/headscale.sock
noise: {private_key_path: /var/lib/headscale/noise.key}
prefixes: {v4: 100.64.0.0/10, v6: "fd7a:115c:a1e0::/48"}
database: {type: sqlite, sqlite: {path: /var/lib/headscale/db.sqlite}}
policy: {mode: file, path: /etc/headscale/acl.json}
dns: {magic_dns: true, base_domain: tailnet.example, override_local_dns: false}
derp:
  server:
    enabled: true
    region_id: 999
    region_code: headscale
    region_name: Headscale
    stun_listen_addr: 0.0.0.0:3478
    private_key_path: /var/lib/headscale/derp.key
    automatically_add_embedded_derp_region: true
  urls: []
  paths: ["/etc/headscale/causeway-derp.yaml"]
  auto_update_enabled: false
  update_frequency: 3h
