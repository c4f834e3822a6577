{{- define "causeway.selector" -}}
app.kubernetes.io/name: causeway
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "causeway.labels" -}}
{{ include "causeway.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The name of the headless Service. Each pod has a name below it. */}}
{{- define "causeway.meshDomain" -}}
{{ .Release.Name }}-mesh.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The Secret with the certificate; empty for self-signed certificates. */}}
{{- define "causeway.tlsSecret" -}}
{{ .Values.tls.secretName | default (ternary (printf "%s-tls" .Release.Name) "" (not (empty .Values.tls.issuerRef))) }}
{{- end }}

{{/* Not empty if the chart manages the fleet policy. `--reuse-values` from an earlier chart leaves `policy` unset. */}}
{{- define "causeway.hasPolicy" -}}
{{ if or (.Values.policy).text (.Values.policy).secretName }}true{{ end }}
{{- end }}

{{/* Fails unless the dict of the node's variables says who may relay. A deny list keeps no stranger out. */}}
{{- define "causeway.checkAdmission" -}}
{{- $isChosen := false }}
{{- range $key, $choice := dict "OPEN" "^true$" "REQUIRE_POLICY" "^true$" "DEFAULT_NETWORK" "^false$" "SOURCES" "allow_file|verify_url|tailscale" }}
  {{- $isChosen = or $isChosen (regexMatch $choice (get $ (printf "CAUSEWAYD_ADMISSION_%s" $key))) }}
{{- end }}
{{- if not $isChosen }}
  {{- fail "these values do not say who may use the relays. To admit only your clients, set policy.secretName or policy.text (--set-file policy.text=policy.toml), and leave policy.required on; with only config.admission.networks, set config.admission.default_network=false. To admit everybody, set config.admission.open=true" }}
{{- end }}
{{- end }}

{{- define "causeway.image" -}}
image: {{ required "image.repository is required: push the image of `make image` to your registry" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* Every container needs the capability, because the executable has it as a file capability. */}}
{{- define "causeway.securityContext" -}}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: { drop: [ALL], add: [NET_BIND_SERVICE] }
{{- end }}

{{/* A value as inline TOML. `toToml` would write integers as floats. */}}
{{- define "causeway.toml" -}}
{{- $items := list }}
{{- if kindIs "map" . }}
  {{- range $key, $value := . }}
    {{- if not (kindIs "invalid" $value) }}
      {{- $items = append $items (printf "%s=%s" (toRawJson $key) (include "causeway.toml" $value)) }}
    {{- end }}
  {{- end }}
  {{- printf "{%s}" (join "," $items) }}
{{- else if kindIs "slice" . }}
  {{- range . }}
    {{- $items = append $items (include "causeway.toml" .) }}
  {{- end }}
  {{- printf "[%s]" (join "," $items) }}
{{- else }}
  {{- toRawJson . }}
{{- end }}
{{- end }}

{{/* Adds the keys of .config to the dict .into, as variables that start with .prefix. */}}
{{- define "causeway.addVariables" -}}
{{- range $key, $value := .config }}
  {{- $name := printf "%s_%s" $.prefix (upper $key | replace "." "_") }}
  {{- if kindIs "map" $value }}
    {{- include "causeway.addVariables" (dict "into" $.into "prefix" $name "config" $value) }}
  {{- else }}
    {{- /* Kubernetes would expand $(NAME). */}}
    {{- $_ := set $.into $name (include "causeway.toml" $value | replace "$" "$$") }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The node's configuration, as a list of variables. */}}
{{- define "causeway.variables" -}}
{{- $ports := .Values.ports }}
{{- $domain := required "domain is required: clients know each pod as POD.DOMAIN" .Values.domain }}
{{- $variables := dict
  "CAUSEWAYD_NAME" "$(POD_NAME)"
  "CAUSEWAYD_MESH_KEY_FILE" "/etc/causeway/mesh/mesh.key"
  "CAUSEWAYD_ADVERTISE_HOST_NAME" (printf "$(POD_NAME).%s" $domain)
  "CAUSEWAYD_ADVERTISE_MESH" (printf "$(POD_NAME).%s:%v" (include "causeway.meshDomain" .) $ports.mesh)
  "CAUSEWAYD_DISCOVERY_DNS" (printf "%s:%v" (include "causeway.meshDomain" .) $ports.mesh)
}}
{{- $region := .Values.region }}
{{- if include "causeway.joins" . }}
  {{- /* `join` stores these. Other nodes dial the same address as clients. */}}
  {{- $variables = pick $variables "CAUSEWAYD_ADVERTISE_HOST_NAME" }}
  {{- $region = dict }}
{{- end }}
{{- range $listener, $port := $ports }}
  {{- $_ := set $variables (printf "CAUSEWAYD_%s_LISTEN" (upper $listener)) (printf "[::]:%v" $port) }}
{{- end }}
{{- if and (eq .Values.exposure "hostNetwork") (ne .Values.hostAddress "none") }}
  {{- $_ := set $variables "CAUSEWAYD_ADVERTISE_IPV4" (ternary "$(HOST_IP)" "none" (eq .Values.hostAddress "ipv4")) }}
  {{- $_ := set $variables "CAUSEWAYD_ADVERTISE_IPV6" (ternary "$(HOST_IP)" "none" (eq .Values.hostAddress "ipv6")) }}
{{- end }}
{{- $tls := dict "self_signed" true }}
{{- if include "causeway.tlsSecret" . }}
  {{- $tls = dict "cert_file" "/etc/causeway/tls/tls.crt" "key_file" "/etc/causeway/tls/tls.key" }}
{{- end }}
{{- $scrapers := .Values.monitoring.networks | default list }}
{{- if and .Values.monitoring.podMonitor (not $scrapers) }}
  {{- fail "monitoring.podMonitor needs monitoring.networks, because only the pod and its host may read the metrics otherwise: list the network of Prometheus, such as the cluster's pod network" }}
{{- end }}
{{- $_ := set $variables "CAUSEWAYD_METRICS_ALLOW" (toJson (concat (list "127.0.0.0/8" "::1" "$(HOST_IP)") $scrapers)) }}
{{- range list (dict "region" $region "tls" $tls) .Values.config }}
  {{- include "causeway.addVariables" (dict "into" $variables "prefix" "CAUSEWAYD" "config" .) }}
{{- end }}
{{- if and (include "causeway.hasPolicy" .) (dig "required" true (.Values.policy | default dict)) }}
  {{- $_ := set $variables "CAUSEWAYD_ADMISSION_REQUIRE_POLICY" "true" }}
{{- end }}
{{- if not (include "causeway.joins" .) }}
  {{- include "causeway.checkAdmission" $variables }}
{{- end }}
{{- range $name, $value := $variables }}
- name: {{ $name }}
  value: {{ quote $value }}
{{- end }}
{{- end }}
