{{- $name := include "semel.name" . }}
{{- $domain := include "semel.domain" . }}
{{- $selector := include "semel.selector" (list . "node") }}
{{- $backup := .Values.backup }}
{{- if and $backup.url .Values.encryption.secret (not $backup.keyringUrl) }}
{{- fail "backup.keyringUrl is required with encryption: a backup can't be restored without the key ring" }}
{{- end }}
{{- if and (hasPrefix "http://" $backup.endpoint) (not $backup.allowHttp) }}
{{- fail "backup.endpoint is not encrypted: use https://, or set backup.allowHttp" }}
{{- end }}
{{- if and (not $backup.url) (or $backup.endpoint $backup.region $backup.keyringUrl $backup.credentialsSecret) }}
{{- fail "backup.url is required with the other backup values" }}
{{- end }}
{{- include "semel.checkVolumes" . }}
{{- include "semel.checkRollout" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "semel.metadata" (list . "" "node") | nindent 2 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "semel.metadata" (list . "" "node") | nindent 2 }}
data:
  semel.toml: {{ quote .Values.config }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "semel.metadata" (list . "" "node") | nindent 2 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  ordinals: { start: 1 }
  # No node is ready without a quorum, so they must start together. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      {{- include "semel.podMetadata" (list . .Values.config "node") | nindent 6 }}
    spec:
      {{- include "semel.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      # Only if a setting names its files, as the Kubernetes issuer does.
      automountServiceAccountToken: {{ list .Values.config .Values.extraEnv | toJson | contains "/run/secrets/kubernetes.io/serviceaccount" }}
      terminationGracePeriodSeconds: 60
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (fromYaml $selector)) }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            {{- list $term | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- list (dict "weight" 100 "podAffinityTerm" $term) | toYaml | nindent 12 }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- $selector | nindent 14 }}
      containers:
        - {{ include "semel.container" . | indent 10 | trim }}
          args: [serve, --config=/etc/semel/config/semel.toml]
          env:
            - { name: SEMEL_NODE_ID_FROM_HOSTNAME, value: "true" }
            - { name: SEMEL_NODE_ID_OFFSET, value: "0" }
            - { name: SEMEL_CLUSTER_NAME, value: {{ quote .Values.clusterName }} }
            - { name: SEMEL_DATA_DIR, value: /var/lib/semel/data }
            - { name: SEMEL_LOG_FORMAT, value: {{ .Values.logFormat }} }
            {{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6 }}
            {{- range $prefix, $port := dict "SEMEL" 7171 "SEMEL_PEER" 7172 "SEMEL_ADMIN" 7173 }}
            - { name: {{ $prefix }}_LISTEN, value: "{{ $any }}:{{ $port }}" }
            - { name: {{ $prefix }}_ADVERTISE, value: "{{ $name }}-{node_id}.{{ $domain }}:{{ $port }}" }
            {{- end }}
            {{- range list "client" "peer" "admin" }}
            - { name: SEMEL_TLS_{{ upper . }}_CERT, value: "/etc/semel/tls/node-{node_id}-{{ . }}.pem" }
            - { name: SEMEL_TLS_{{ upper . }}_KEY, value: "/etc/semel/tls/node-{node_id}-{{ . }}-key.pem" }
            {{- end }}
            - { name: SEMEL_TLS_PEER_CA, value: /etc/semel/tls/peers-ca.pem }
            - { name: SEMEL_TOKEN_FILE, value: /etc/semel/auth/tokens.toml }
            {{- if .Values.encryption.secret }}
            - { name: SEMEL_SEAL_KEY_FILE, value: /etc/semel/encryption/seal.keys }
            {{- end }}
            {{- range $key, $value := pick $backup "url" "keyringUrl" "endpoint" "region" }}
            {{- if $value }}
            - { name: SEMEL_BACKUP_{{ snakecase $key | upper }}, value: {{ quote $value }} }
            {{- end }}
            {{- end }}
            {{- if $backup.allowHttp }}
            - { name: AWS_ALLOW_HTTP, value: "true" }
            {{- end }}
            # For commands that run with `kubectl exec`.
            - { name: SEMEL_ENDPOINT, value: "https://localhost:7171" }
            - { name: SEMEL_ADMIN_ENDPOINT, value: "https://localhost:7173" }
            {{- include "semel.clientEnv" . | nindent 12 }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $backup.credentialsSecret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          ports:
            - { name: client, containerPort: 7171 }
            - { name: peer, containerPort: 7172 }
            - { name: admin, containerPort: 7173 }
          startupProbe:
            httpGet: { path: /healthz, port: admin, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: {{ div .Values.startupTimeoutSeconds 2 }}
          # Independent of the quorum: a restart would not bring it back.
          livenessProbe:
            httpGet: { path: /healthz, port: admin, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: admin, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 5
          # Lets the Service drop the pod before it closes its ports.
          lifecycle:
            preStop: { sleep: { seconds: 5 } }
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/semel }
            - { name: tmp, mountPath: /tmp }
            - { name: config, mountPath: /etc/semel/config, readOnly: true }
            {{- include "semel.secretMounts" . | nindent 12 }}
            {{- if .Values.encryption.secret }}
            - { name: encryption, mountPath: /etc/semel/encryption, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        - { name: config, configMap: { name: {{ $name }} } }
        - name: tls
          {{- include "semel.tlsVolume" . | nindent 10 }}
        # Mode 288 is 0440.
        - { name: auth, secret: { secretName: {{ include "semel.adminSecret" . }}, defaultMode: 288 } }
        {{- with .Values.encryption.secret }}
        - { name: encryption, secret: { secretName: {{ quote . }}, defaultMode: 288 } }
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.persistence.size }} }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "semel.metadata" (list . "" "node") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
