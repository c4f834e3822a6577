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
  # For a new fleet: a Secret with the key `mesh.key`, from `causeway mesh-key new`. The chart never generates it, because
  # rendering it again would lock the nodes out of their own fleet.
  secretName: ""

join:
  # For a region of an existing fleet: a Secret with the key `token`, from `causeway token join`. It replaces `meshKey`
  # and `policy`. The fleet's other nodes must reach `ports.mesh` at the address that clients dial.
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
  # With hostNetwork, choose another one, such as 8443, if an ingress controller has this port on the same hosts.
  derp: 443
  stun: 3478
  mesh: 7443
  # Serves the probes, and /metrics to `monitoring.networks`.
  metrics: 9469

# With neither of these, nodes use self-signed certificates that the DERP map pins.
tls:
  # A cert-manager issuer for a wildcard certificate, such as {kind: ClusterIssuer, name: letsencrypt}.
  # It must solve DNS-01 challenges.
  issuerRef: {}
  # An existing kubernetes.io/tls Secret that is valid for every POD.DOMAIN.
  secretName: ""

# The fleet policy, which must have [admission]. Set `secretName`, `text`, or both; all files share one directory.
# Without a policy, `config.admission` must say who may use the relays: {open: true} admits everybody.
policy:
  # An existing Secret with `policy.toml` and the files that it names. Use it for secrets: Helm stores values in its release.
  secretName: ""
  # The TOML, as with `--set-file policy.text=policy.toml`.
  text: ""
  # The contents of files that the policy names, by name.
  files: {}
  # Pods admit no client until they have the policy. Turn this off only while adding a policy to a running fleet,
  # and keep `config.admission` meanwhile.
  required: true
  # For a fleet that requires signed changes: a kubernetes.io/tls Secret with an operator's certificate and key.
  operatorSecretName: ""
  # Of the container that applies the policy.
  resources:
    requests: { cpu: 5m, memory: 16Mi }

# Any other configuration key, such as {log: {format: json}}.
config: {}

# For files that `config` names. Mount a Secret with `defaultMode: 288` (0440): nodes refuse world-readable secrets.
extraVolumes: []
extraVolumeMounts: []

# How long a stopping pod may wait for its turn and move its clients.
drainSeconds: 90

# Set this if the fleet requires signed changes; `policy.operatorSecretName` implies it. A node has no operator's key to
# take the maintenance lease with, so a stopping pod then drains without one.
signedChanges: false

monitoring:
  # Who may read /metrics besides the pod and its host, such as the pod network: [10.244.0.0/16]. `podMonitor` needs it.
  networks: []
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
affinity: {}
priorityClassName: ""
clusterDomain: cluster.local
