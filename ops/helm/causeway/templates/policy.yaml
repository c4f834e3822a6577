{{- $policy := .Values.policy | default dict }}
{{- if and (or $policy.files $policy.operatorSecretName) (not (include "causeway.hasPolicy" .)) }}
  {{- fail "policy has no TOML: set policy.text (--set-file policy.text=policy.toml) or policy.secretName" }}
{{- end }}
{{- if and $policy.text (not (regexMatch `(?m)^[\x{feff}\s\["']*admission\b` $policy.text)) }}
  {{- fail "policy.text must be TOML with an [admission] section (--set-file policy.text=policy.toml); an empty section admits every client" }}
{{- end }}
{{- if or $policy.text $policy.files }}
# Outside the pod template, so that a changed policy restarts no pod.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-policy-values
  labels: {{- include "causeway.labels" . | nindent 4 }}
data:
  {{- with $policy.text }}
  policy.toml: {{ b64enc . | quote }}
  {{- end }}
  {{- range $name, $text := $policy.files }}
  {{ quote $name }}: {{ b64enc $text | quote }}
  {{- end }}
{{- end }}
