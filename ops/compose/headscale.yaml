# Headscale's configuration for compose.yaml, which sets the server's name.
listen_addr: "[::]:443"
# The link reads the served map here.
metrics_listen_addr: 127.0.0.1:9091
tls_letsencrypt_challenge_type: TLS-ALPN-01
tls_letsencrypt_cache_dir: /var/lib/headscale/cache
disable_check_updates: true

noise:
  private_key_path: /var/lib/headscale/noise_private.key
database:
  type: sqlite
  sqlite:
    path: /var/lib/headscale/db.sqlite
prefixes:
  v4: 100.64.0.0/10
  v6: fd7a:115c:a1e0::/48
dns:
  # Failover needs one, even without MagicDNS.
  base_domain: tailnet.internal
  magic_dns: false
  override_local_dns: false

# The link adds the fleet's map.
derp:
  urls: []
