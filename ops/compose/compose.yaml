# Headscale with a Causeway relay on one host. docs/operations/container.md explains it.
name: headscale

services:
  relay:
    image: ${CAUSEWAY_IMAGE:-causeway}
    # STUN must see the addresses of clients.
    network_mode: host
    read_only: true
    cap_drop: [ALL]
    cap_add: [NET_BIND_SERVICE]
    security_opt: [no-new-privileges]
    environment:
      CAUSEWAYD_NAME: relay
      CAUSEWAYD_STANDALONE: "true"
      CAUSEWAYD_REGION_ID: "900"
      CAUSEWAYD_REGION_CODE: home
      CAUSEWAYD_ADVERTISE_HOST_NAME: ${DOMAIN:?set DOMAIN to this host's DNS name in .env}
      # Headscale has port 443. Clients verify the relay by the pin in their DERP map.
      CAUSEWAYD_DERP_LISTEN: "[::]:8443"
      CAUSEWAYD_TLS_SELF_SIGNED: "true"
      CAUSEWAYD_ADMISSION_SOURCES: verify_url
      CAUSEWAYD_ADMISSION_VERIFY_URL: https://${DOMAIN}/verify
    volumes: [relay:/var/lib/causeway]
    restart: unless-stopped

  derpmap:
    image: ${CAUSEWAY_IMAGE:-causeway}
    command: [causeway, derpmap, sync, --headscale, /var/lib/derpmap/causeway.yaml, --watch, --interval, 5s]
    network_mode: none
    read_only: true
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    volumes: ["relay:/var/lib/causeway:ro", derpmap:/var/lib/derpmap]
    healthcheck:
      test: [CMD, causeway, derpmap, check, /var/lib/derpmap/causeway.yaml]
      interval: 10s
      start_period: 1m
    depends_on: [relay]
    restart: unless-stopped

  headscale:
    image: docker.io/headscale/headscale:0.29.3
    command: [serve]
    network_mode: host
    environment:
      HEADSCALE_SERVER_URL: https://${DOMAIN}
      HEADSCALE_TLS_LETSENCRYPT_HOSTNAME: ${DOMAIN}
    volumes: ["./headscale.yaml:/etc/headscale/config.yaml:ro", "derpmap:/var/lib/derpmap:ro", headscale:/var/lib/headscale]
    tmpfs: [/var/run/headscale]
    depends_on:
      derpmap: { condition: service_healthy }
    restart: unless-stopped

volumes:
  relay:
  derpmap:
  headscale:
