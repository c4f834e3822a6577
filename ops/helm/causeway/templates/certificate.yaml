{{- with .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $.Release.Name }}
  labels: {{- include "causeway.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "causeway.tlsSecret" $ }}
  issuerRef: {{- toYaml . | nindent 4 }}
  # A wildcard, so that a new pod needs no new certificate.
  dnsNames: [{{ printf "*.%s" $.Values.domain | quote }}]
{{- end }}
