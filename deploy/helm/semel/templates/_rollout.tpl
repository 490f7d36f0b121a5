{{/*
Kubernetes replaces the pods from the last to the first, and waits only for those that it has passed. So while an earlier
pod is unready, a rollout would stop a working node and could lose the quorum. This stops such an upgrade beforehand.
*/}}
{{- define "semel.checkRollout" -}}
{{- $name := include "semel.name" . -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- if ne (dig "spec" "updateStrategy" "type" "" $live) "OnDelete" -}}
{{- $unready := "" -}}
{{- range $id := untilStep 1 (add1 .Values.replicas | int) 1 -}}
{{- $podName := printf "%s-%d" $name $id -}}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace $podName -}}
{{- $isReady := false -}}
{{- range dig "status" "conditions" list $pod -}}
{{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}{{ $isReady = true }}{{ end -}}
{{- end -}}
{{- if not $isReady -}}
{{- $unready = $podName -}}
{{- else if $unready -}}
{{- fail (printf "the pod %s is not ready, and an upgrade would restart %s meanwhile, which can cost the quorum. Upgrade once it is ready. If it needs this upgrade to recover, see docs/operations/kubernetes.md#upgrade-while-a-node-is-down" $unready $podName) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
