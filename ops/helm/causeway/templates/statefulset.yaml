{{- $hostNetwork := eq .Values.exposure "hostNetwork" }}
{{- $hasPolicy := include "causeway.hasPolicy" . }}
{{- $joins := include "causeway.joins" . }}
{{- include "causeway.checkJoin" . }}
{{- $annotations := .Values.podAnnotations }}
{{- if $hasPolicy }}
  {{- $annotations = merge (dict "kubectl.kubernetes.io/default-container" "causeway") ($annotations | default dict) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "causeway.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-mesh
  # The fleet forms once all pods see each other.
  podManagementPolicy: Parallel
  # A node keeps its maintenance lease until it has served for five seconds.
  minReadySeconds: 10
  # Scaling to zero must keep the fleet and its certificates.
  persistentVolumeClaimRetentionPolicy: { whenScaled: Retain, whenDeleted: Retain }
  selector:
    matchLabels: {{- include "causeway.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "causeway.labels" . | nindent 8 }}
      annotations: {{- toYaml $annotations | nindent 8 }}
    spec:
      hostNetwork: {{ $hostNetwork }}
      dnsPolicy: {{ ternary "ClusterFirstWithHostNet" "ClusterFirst" $hostNetwork }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The drain, then the shutdown.
      terminationGracePeriodSeconds: {{ add .Values.drainSeconds 30 }}
      imagePullSecrets: {{- toYaml .Values.image.pullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "causeway.selector" $ | nindent 14 }}
        {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: causeway
          {{- include "causeway.image" . | nindent 10 }}
          {{- if $joins }}
          args: {{- include "causeway.joinArguments" . | nindent 12 }}
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            {{- if not $joins }}
            # In a new pod, a node that has left the fleet joins it again.
            - name: CAUSEWAY_POD_UID
              valueFrom: { fieldRef: { fieldPath: metadata.uid } }
            {{- end }}
            - name: HOST_IP
              valueFrom: { fieldRef: { fieldPath: status.hostIP } }
            {{- if not $joins }}
            - name: CAUSEWAYD_ENROLMENT_BOOTSTRAP_EXPECT
              valueFrom: { configMapKeyRef: { name: {{ .Release.Name }}, key: replicas } }
            {{- end }}
            {{- include "causeway.variables" . | trim | nindent 12 }}
          ports:
            {{- range $name, $port := .Values.ports }}
            - { name: {{ $name }}, containerPort: {{ $port }}, protocol: {{ ternary "UDP" "TCP" (has $name (list "stun" "quicpipe")) }} }
            {{- end }}
          # Not /readyz: it fails without a quorum, which would take every pod out of service while all of them relay.
          readinessProbe:
            httpGet: { path: /servingz, port: metrics }
            periodSeconds: 2
          startupProbe:
            httpGet: { path: /healthz, port: metrics }
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: { path: /healthz, port: metrics }
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                command: [causeway, --timeout, {{ .Values.drainSeconds }}s, node, drain, ., --why, the pod is stopping, --wait, {{ .Values.drainSeconds }}s
                  {{- if or .Values.signedChanges (.Values.policy).operatorSecretName }}, --without-lease{{ end }}]
          {{- include "causeway.securityContext" . | nindent 10 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          # No subPath: renewed Secrets would not reach the pod.
          volumeMounts:
            - { name: data, mountPath: /var/lib/causeway }
            {{- if $joins }}
            - { name: join, mountPath: /etc/causeway/join, readOnly: true }
            {{- else }}
            - { name: mesh-key, mountPath: /etc/causeway/mesh, readOnly: true }
            {{- end }}
            {{- if include "causeway.tlsSecret" . }}
            - { name: tls, mountPath: /etc/causeway/tls, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- if $hasPolicy }}
        # It has no probe: a policy that is refused must not take the node out of service.
        - name: policy
          {{- include "causeway.image" . | nindent 10 }}
          args: [causeway, container, --follow-policy, /etc/causeway/policy.toml]
          {{- if .Values.policy.operatorSecretName }}
          env:
            - { name: CAUSEWAY_CERT, value: /etc/causeway-operator/tls.crt }
            - { name: CAUSEWAY_KEY, value: /etc/causeway-operator/tls.key }
          {{- end }}
          {{- include "causeway.securityContext" . | nindent 10 }}
          resources: {{- toYaml (.Values.policy.resources | default dict) | nindent 12 }}
          volumeMounts:
            # For the operator socket.
            - { name: data, mountPath: /var/lib/causeway, readOnly: true }
            - { name: policy, mountPath: /etc/causeway, readOnly: true }
            {{- if .Values.policy.operatorSecretName }}
            - { name: operator, mountPath: /etc/causeway-operator, readOnly: true }
            {{- end }}
        {{- end }}
      volumes:
        {{- if $joins }}
        - name: join
          secret:
            secretName: {{ quote .Values.join.secretName }}
            defaultMode: 288
        {{- else }}
        - name: mesh-key
          secret:
            secretName: {{ required "meshKey.secretName is required: a Secret with the file of `causeway mesh-key new` as mesh.key. To join an existing fleet, set join.secretName instead" .Values.meshKey.secretName }}
            defaultMode: 288 # 0440
        {{- end }}
        {{- with include "causeway.tlsSecret" . }}
        - name: tls
          secret:
            secretName: {{ . }}
            defaultMode: 288
        {{- end }}
        {{- if $hasPolicy }}
        - name: policy
          projected:
            defaultMode: 288
            sources:
              {{- if or .Values.policy.text .Values.policy.files }}
              - secret: { name: {{ .Release.Name }}-policy-values }
              {{- end }}
              {{- with .Values.policy.secretName }}
              - secret: { name: {{ quote . }} }
              {{- end }}
        {{- with .Values.policy.operatorSecretName }}
        - name: operator
          secret:
            secretName: {{ quote . }}
            defaultMode: 288
        {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
