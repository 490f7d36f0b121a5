{{/* A quantity in whole MB. The API server rewrites quantities, such as 1.5Gi to 1536Mi. */}}
{{- define "semel.megabytes" -}}
{{- $units := dict "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{ mulf (regexFind "^[0-9.]+" .) (regexFind "[a-zA-Z]*$" . | get $units) 1e-6 | int64 }}
{{- end -}}

{{/* A StatefulSet's claim template is immutable. This stops such an upgrade before it has changed anything else. */}}
{{- define "semel.checkVolumes" -}}
{{- $name := include "semel.name" . -}}
{{- $wanted := .Values.persistence -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $claim := (first .spec.volumeClaimTemplates).spec -}}
{{- $size := toString $claim.resources.requests.storage -}}
{{- $class := $claim.storageClassName | default "" -}}
{{- if or (ne (include "semel.megabytes" $size) (include "semel.megabytes" $wanted.size)) (ne $class ($wanted.storageClass | default "")) -}}
{{- fail (printf "persistence was size %s and class %q, and Kubernetes can't change that in place. Resize the claims, run `kubectl -n %s delete statefulset %s --cascade=orphan`, which keeps the pods, and upgrade again: docs/operations/kubernetes.md#grow-the-volumes" $size $class $.Release.Namespace $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
