# A stack without Causeway, from which `docker-proxy` starts.
name: proxied

services:
  headscale:
    image: docker.io/headscale/headscale:0.29.3
    command: serve
    read_only: true
    tmpfs: [/var/run/headscale]
    volumes: ["./headscale.yaml:/etc/headscale/config.yaml:ro", headscale:/var/lib/headscale]
    healthcheck:
      test: [CMD, headscale, health]
    labels:
      traefik.enable: "true"
      traefik.http.routers.headscale.rule: Host(`vpn.example.com`)
      traefik.http.routers.headscale.tls: "true"
      traefik.http.services.headscale.loadbalancer.server.port: "8080"
    restart: unless-stopped

  traefik:
    profiles: [traefik]
    image: traefik
    command:
      - --global.checknewversion=false
      - --entrypoints.https.address=:443
      - --providers.docker.exposedbydefault=false
      - --providers.file.filename=/site/traefik.yaml
    ports: ["443:443"]
    volumes: [".:/site:ro", "/var/run/docker.sock:/var/run/docker.sock:ro"]

  caddy:
    profiles: [caddy]
    image: caddy
    command: run --config /site/Caddyfile --adapter caddyfile
    ports: ["443:443"]
    volumes: [".:/site:ro"]

volumes:
  headscale:
