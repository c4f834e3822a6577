# Headscale with a Causeway relay on one host. docs/operations/container.md explains it.
name: headscale

services:
  relay:
    image: causeway
    build: { context: ../.., args: [CAUSEWAY_IMAGE, PROFILE] }
    pull_policy: never
    # Headscale has port 443. Clients verify the relay by the pin in their DERP map.
    command: >-
      init ${DOMAIN:?set DOMAIN to the DNS name of this host in .env} --headscale https://${DOMAIN}
      --port 8443 --self-signed --link-token-file /run/causeway-link/token
    # The public address may not work from the inside, as behind a home router.
    environment:
      CAUSEWAY_CONNECT_TO: ${DOMAIN}:443=headscale:443
    # The node advertises its ports, so each needs the same number on the host.
    ports: ["8443:8443", "3478:3478/udp", "7443:7443"]
    volumes: [relay:/var/lib/causeway, link:/run/causeway-link]
    read_only: true
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    healthcheck: { test: [CMD, causeway, node, get], interval: 10s, start_period: 2m }
    stop_grace_period: 30s
    restart: unless-stopped

  headscale:
    image: causeway-headscale
    build: { context: ../.., target: headscale, args: [CAUSEWAY_IMAGE, PROFILE, HEADSCALE_IMAGE] }
    pull_policy: never
    entrypoint: [causeway, link, "@/run/causeway-link/token", --, headscale]
    command: [serve]
    environment:
      HEADSCALE_SERVER_URL: https://${DOMAIN}
      HEADSCALE_TLS_LETSENCRYPT_HOSTNAME: ${DOMAIN}
      CAUSEWAY_CONNECT_TO: ${DOMAIN}:8443=relay:8443,${DOMAIN}:443=127.0.0.1:443
    ports: ["443:443"]
    volumes: ["./headscale.yaml:/etc/headscale/config.yaml:ro", headscale:/var/lib/headscale, "link:/run/causeway-link:ro"]
    read_only: true
    tmpfs: [/var/run/headscale]
    healthcheck:
      test: [CMD, headscale, health]
    restart: unless-stopped

volumes:
  relay:
  link:
  headscale:
