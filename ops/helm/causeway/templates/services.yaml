apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-mesh
  labels: {{- include "causeway.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # A pod that is draining or starting is still a member of the fleet.
  publishNotReadyAddresses: true
  selector: {{- include "causeway.selector" . | nindent 4 }}
  ports:
    - { name: mesh, port: {{ .Values.ports.mesh }} }
    - { name: metrics, port: {{ .Values.ports.metrics }} }
{{- if eq .Values.exposure "loadBalancer" }}
{{- range until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $.Release.Name . }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  labels: {{- include "causeway.labels" $ | nindent 4 }}
  annotations:
    {{- $hostname := dict "external-dns.alpha.kubernetes.io/hostname" (printf "%s.%s" $pod $.Values.domain) }}
    {{- toYaml (mergeOverwrite $hostname $.Values.loadBalancer.annotations) | nindent 4 }}
spec:
  type: LoadBalancer
  # STUN must see the addresses of clients.
  externalTrafficPolicy: Local
  {{- if include "causeway.joins" $ }}
  # Other regions dial a pod before it has joined, and while it drains.
  publishNotReadyAddresses: true
  {{- end }}
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    {{- range $name, $port := omit $.Values.ports "mesh" "metrics" "operator" }}
    - { name: {{ $name }}, port: {{ $port }}, protocol: {{ ternary "UDP" "TCP" (has $name (list "stun" "quicpipe")) }} }
    {{- end }}
    {{- if include "causeway.joins" $ }}
    - { name: mesh, port: {{ $.Values.ports.mesh }}, protocol: TCP }
    {{- end }}
{{- end }}
{{- end }}
