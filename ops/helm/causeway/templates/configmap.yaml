{{- if not (include "causeway.joins" .) -}}
# Outside the pod template, so that scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "causeway.labels" . | nindent 4 }}
data:
  replicas: {{ quote .Values.replicas }}
{{- end }}
