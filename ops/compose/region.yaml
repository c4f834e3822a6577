# One more region, on another host. docs/operations/container.md explains it.
name: causeway

services:
  relay:
    image: ${CAUSEWAY_IMAGE:-causeway}
    command: >-
      join @/run/secrets/token ${DOMAIN:-} --port ${RELAY_PORT:-443}
      --region ${REGION:?set REGION to a code such as nyc in .env}
    # The node advertises its ports, so each needs the same number on the host.
    ports: ["${RELAY_PORT:-443}:${RELAY_PORT:-443}", "3478:3478/udp", "7443:7443"]
    volumes: [relay:/var/lib/causeway]
    secrets: [token]
    read_only: true
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    healthcheck: { test: [CMD, causeway, node, get], interval: 10s, start_period: 2m }
    stop_grace_period: 30s
    restart: unless-stopped

secrets:
  token:
    file: join.token

volumes:
  relay:
