apiVersion: v2
name: causeway
description: A self-forming fleet of DERP relays for Tailscale and Headscale
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.27.0-0"
