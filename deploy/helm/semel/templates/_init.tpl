{{/* init.until in Unix seconds for an install, otherwise nothing. The clock can reject it, but never changes it. */}}
{{- define "semel.initDeadline" -}}
{{- with .Values.init.until -}}
{{- $deadline := trim . | replace " " "T" | replace ":" "" | toDate "2006-01-02T150405Z0700" | unixEpoch | int64 -}}
{{- $left := sub $deadline (now | unixEpoch) -}}
{{- if or (lt $deadline 0) (gt $left 3600) -}}
{{- fail (printf "init.until must be a time at most an hour ahead, such as %s" (dateInZone "2006-01-02T15:04:05Z" (now | dateModify "15m") "UTC")) -}}
{{- end -}}
{{- if $.Release.IsInstall }}{{ $deadline }}{{ end -}}
{{- end -}}
{{- end -}}

{{- define "semel.initPod" -}}
metadata:
  {{- include "semel.podMetadata" (list . "" "init") | nindent 2 }}
spec:
  {{- include "semel.pod" . | nindent 2 }}
  automountServiceAccountToken: false
  restartPolicy: Never
  containers:
    - {{ include "semel.container" . | indent 6 | trim }}
      args:
        - cluster
        - init
        - --wait
        - --timeout=1h
        {{- if .Values.encryption.allowUnencrypted }}
        - --allow-unencrypted
        {{- end }}
        {{- if .Values.backup.disabled }}
        - --no-backup
        {{- end }}
        - --not-after={{ dateInZone "2006-01-02T15:04:05Z" (include "semel.initDeadline" . | int64) "UTC" }}
        - --admin-endpoint=https://{{ include "semel.hosts" . | splitList " " | first }}:7173
        {{- include "semel.members" . | splitList " " | toYaml | nindent 8 }}
      env:
        {{- include "semel.clientEnv" . | nindent 8 }}
      resources:
        requests: { cpu: 10m, memory: 32Mi }
        limits: { cpu: 500m, memory: 256Mi }
      volumeMounts:
        {{- include "semel.secretMounts" . | nindent 8 }}
  volumes:
    {{- include "semel.clientVolumes" (list . (include "semel.adminSecret" .)) | nindent 4 }}
{{- end -}}
