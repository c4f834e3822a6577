image:
  # Required: where you pushed the image of `make image`.
  repository: ""
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Three nodes keep their quorum while one restarts. To scale down, see docs/operations/kubernetes.md.
replicas: 3

# Required. Clients know each pod as POD.DOMAIN, such as relay-0.derp.example.com.
domain: ""

region:
  id: 900
  code: k8s

meshKey:
  # Required: a Secret with the key `mesh.key`, from `causeway mesh-key new`. The chart never generates it, because
  # rendering it again would lock the nodes out of their own fleet.
  secretName: ""

# How clients reach the pods. Both ways preserve their addresses, which STUN needs.
#   hostNetwork: each pod listens on its host.
#   loadBalancer: each pod has a LoadBalancer Service, whose address you publish as POD.DOMAIN.
exposure: hostNetwork

# With hostNetwork, the family of the hosts' addresses (ipv4 or ipv6), which the DERP map then lists. Use none if clients
# cannot reach those addresses, and publish POD.DOMAIN instead.
hostAddress: ipv4

loadBalancer:
  annotations: {}

ports:
  derp: 443
  stun: 3478
  mesh: 7443
  # Serves /metrics and the probes. With hostNetwork, keep it closed in the hosts' firewall.
  metrics: 9469

# With neither of these, nodes use self-signed certificates that the DERP map pins.
tls:
  # A cert-manager issuer for a wildcard certificate, such as {kind: ClusterIssuer, name: letsencrypt}.
  # It must solve DNS-01 challenges.
  issuerRef: {}
  # An existing kubernetes.io/tls Secret that is valid for every POD.DOMAIN.
  secretName: ""

# Any other configuration key, such as {admission: {sources: [verify_url], verify_url: "https://…/verify"}}.
config: {}

# How long a stopping pod may wait for its turn and move its clients.
drainSeconds: 90

monitoring:
  # A PodMonitor and a PrometheusRule, for the Prometheus Operator.
  podMonitor: false
  alerts: false
  # A ConfigMap with the dashboard, for Grafana's sidecar.
  dashboard: false
  # Added to all three, such as {release: kube-prometheus-stack}.
  labels: {}

persistence:
  size: 1Gi
  # Empty: the cluster's default.
  storageClassName: ""

resources:
  requests: { cpu: 100m, memory: 128Mi }
podAnnotations: {}
nodeSelector: {}
tolerations: []
clusterDomain: cluster.local
