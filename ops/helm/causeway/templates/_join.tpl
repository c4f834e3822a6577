{{/* Not empty if the pods join an existing fleet. `--reuse-values` from an earlier chart leaves `join` unset. */}}
{{- define "causeway.joins" -}}
{{ if (.Values.join).secretName }}true{{ end }}
{{- end }}

{{- define "causeway.checkJoin" -}}
{{- $joins := include "causeway.joins" . }}
{{- if $joins }}
  {{- if (.Values.meshKey).secretName }}
    {{- fail "join.secretName conflicts with meshKey.secretName: the fleet supplies the mesh key, so set only one" }}
  {{- end }}
  {{- if include "causeway.hasPolicy" . }}
    {{- fail "join.secretName conflicts with policy: it would overwrite the policy of the whole fleet. Remove it, and use `causeway policy` there" }}
  {{- end }}
  {{- $variables := dict }}
  {{- include "causeway.addVariables" (dict "into" $variables "prefix" "" "config" .Values.config) }}
  {{- range list "name" "standalone" "data_dir" "mesh_key_file" "region.id" "region.code" "enrolment.bootstrap_expect" }}
    {{- if hasKey $variables (printf "_%s" (upper . | replace "." "_")) }}
      {{- fail (printf "join.secretName conflicts with config.%s: joining decides that key, so remove it" .) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
  {{- if ne (empty $joins) (not (has "join" ((first .spec.template.spec.containers).args | default list))) }}
    {{- fail "join.secretName cannot be added to or removed from an installed release, whose volumes belong to its fleet: install another release" }}
  {{- end }}
{{- end }}
{{- end }}

{{/* These repeat some variables, because the checks of `join` see only its arguments. */}}
{{- define "causeway.joinArguments" -}}
{{- $hostName := printf "$(POD_NAME).%s" .Values.domain -}}
- join
- "@/etc/causeway/join/token"
{{- if and (eq .Values.exposure "hostNetwork") (ne .Values.hostAddress "none") }}
{{- /* The name needs no DNS record, so the fleet dials the address. */}}
- $(HOST_IP)
- --set=advertise.host_name={{ $hostName }}
{{- else }}
- {{ $hostName }}
- --dynamic-dns
{{- end }}
{{- /* Releases in several clusters may have the same name. */}}
- --name={{ .Values.region.code | lower | replace "_" "-" }}-$(POD_NAME)
- --region={{ .Values.region.code }}
- --region-id={{ int64 .Values.region.id }}
- --port={{ .Values.ports.derp }}
{{- range $listener, $port := pick .Values.ports "stun" "mesh" "metrics" }}
- --set={{ $listener }}.listen=[::]:{{ $port }}
{{- end }}
{{- if include "causeway.tlsSecret" . }}
- --cert-file=/etc/causeway/tls/tls.crt
- --key-file=/etc/causeway/tls/tls.key
{{- else }}
- --self-signed
{{- end }}
{{- /* A pod that has crashed and lost its volume replaces its former node. */}}
- --yes
{{- end }}
