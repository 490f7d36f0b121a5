{{- /* The proxy and the reconciler: stateless clients of the cluster. */}}
{{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6 }}
{{- range $component, $values := pick .Values "proxy" "reconciler" }}
{{- if $values.enabled }}
{{- $isProxy := eq $component "proxy" }}
{{- $metadata := include "semel.metadata" (list $ (print "-" $component) $component) }}
{{- $selector := include "semel.selector" (list $ $component) }}
{{- $tokenSecret := required (print $component ".tokenSecret is required: a Secret with the key `token`") $values.tokenSecret }}
{{- if not (or $isProxy (regexMatch "(^| )--(url|postgres|mysql|exec)[= ]" (join " " $values.args))) }}
{{- fail "reconciler.args needs --url, --postgres or --mysql" }}
{{- end }}
{{- if $isProxy }}
{{- /* The proxy decides. These checks only report what is plainly missing before a pod fails to start. */}}
{{- $given := print (regexReplaceAll "(?m)^\\s*#.*$" $values.config "") "\n" (join " " $values.args) }}
{{- if not (regexMatch "principal|credential[-_]header|--shared" $given) }}
{{- fail "proxy.config must say how callers are told apart: under [proxy], add credential_headers = [\"Authorization\"] or a principal" }}
{{- end }}
{{- if not (regexMatch "release\\s*=|--release" $given) }}
{{- fail "proxy.config must list the statuses that always come before any effect: under [proxy], add release = [401] if only your login sends that status" }}
{{- end }}
{{- if and (regexMatch "(principal|tenant)\\s*(=\\s*\\{|\\.)\\s*header\\s*=" $given) (not (regexMatch "trusted_proxies|secret\\s*=\\s*true" $given)) }}
{{- fail "proxy.config takes callers from a header, which only your gateway may send: under [proxy], add trusted_proxies = [\"CIDR\"] with its addresses. If a principal's header is a token or an API key, add secret = true to it instead" }}
{{- end }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- $metadata | nindent 2 }}
spec:
  replicas: {{ $values.replicas }}
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      {{- include "semel.podMetadata" (list $ ($values.config | default "") $component) | nindent 6 }}
    spec:
      {{- include "semel.pod" $ | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ $values.terminationGracePeriodSeconds }}
      containers:
        - {{ include "semel.container" $ | indent 10 | trim }}
          args:
            {{- if $isProxy }}
            - proxy
            - "--listen={{ $any }}:8080"
            - {{ required "proxy.upstream is required: the URL of your service" $values.upstream | print "--upstream=" | quote }}
            - --config=/etc/semel/config/proxy.toml
            {{- else }}
            - reconcile
            {{- end }}
            - "--metrics-listen={{ $any }}:9173"
            {{- range $values.args }}
            - {{ quote . }}
            {{- end }}
          env:
            - { name: SEMEL_ENDPOINT, value: {{ include "semel.endpoints" $ | quote }} }
            - { name: SEMEL_LOG_FORMAT, value: {{ $.Values.logFormat }} }
            {{- include "semel.clientEnv" $ | nindent 12 }}
            {{- with $values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: metrics, containerPort: 9173 }
            {{- if $isProxy }}
            - { name: http, containerPort: 8080 }
            {{- end }}
          {{- $path := ternary "/healthz" "/metrics" $isProxy }}
          livenessProbe:
            httpGet: { path: {{ $path }}, port: metrics }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: {{ ternary "/readyz" $path $isProxy }}, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 5
          {{- if $isProxy }}
          lifecycle:
            preStop: { sleep: { seconds: 5 } }
          {{- end }}
          resources:
            {{- toYaml $values.resources | nindent 12 }}
          volumeMounts:
            {{- include "semel.secretMounts" $ | nindent 12 }}
            {{- if $isProxy }}
            - { name: config, mountPath: /etc/semel/config, readOnly: true }
            {{- end }}
            {{- with $values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- include "semel.clientVolumes" (list $ (quote $tokenSecret)) | nindent 8 }}
        {{- if $isProxy }}
        - { name: config, configMap: { name: {{ include "semel.name" $ }}-proxy } }
        {{- end }}
        {{- with $values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- $metadata | nindent 2 }}
spec:
  selector:
    {{- $selector | nindent 4 }}
  ports:
    - { name: metrics, port: 9173, targetPort: metrics }
    {{- if $isProxy }}
    - { name: http, port: 8080, targetPort: http }
    {{- end }}
{{- if $isProxy }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $metadata | nindent 2 }}
data:
  proxy.toml: {{ quote $values.config }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- $metadata | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
{{- end }}
{{- end }}
{{- end }}
