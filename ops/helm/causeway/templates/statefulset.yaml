{{- $hostNetwork := eq .Values.exposure "hostNetwork" }}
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
  # A node that has left the fleet cannot return with its old data.
  persistentVolumeClaimRetentionPolicy: { whenScaled: Delete, whenDeleted: Retain }
  selector:
    matchLabels: {{- include "causeway.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "causeway.labels" . | nindent 8 }}
      annotations: {{- toYaml .Values.podAnnotations | nindent 8 }}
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
          image: {{ required "image.repository is required: push the image of `make image` to your registry" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: HOST_IP
              valueFrom: { fieldRef: { fieldPath: status.hostIP } }
            - name: CAUSEWAYD_ENROLMENT_BOOTSTRAP_EXPECT
              valueFrom: { configMapKeyRef: { name: {{ .Release.Name }}, key: replicas } }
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
                command: [causeway, --timeout, {{ .Values.drainSeconds }}s, node, drain, ., --why, the pod is stopping, --wait, {{ .Values.drainSeconds }}s]
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL], add: [NET_BIND_SERVICE] }
          resources: {{- toYaml .Values.resources | nindent 12 }}
          # No subPath: renewed Secrets would not reach the pod.
          volumeMounts:
            - { name: data, mountPath: /var/lib/causeway }
            - { name: mesh-key, mountPath: /etc/causeway/mesh, readOnly: true }
            {{- if include "causeway.tlsSecret" . }}
            - { name: tls, mountPath: /etc/causeway/tls, readOnly: true }
            {{- end }}
      volumes:
        - name: mesh-key
          secret:
            secretName: {{ required "meshKey.secretName is required: a Secret with the file of `causeway mesh-key new` as mesh.key" .Values.meshKey.secretName }}
            defaultMode: 288 # 0440
        {{- with include "causeway.tlsSecret" . }}
        - name: tls
          secret:
            secretName: {{ . }}
            defaultMode: 288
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
