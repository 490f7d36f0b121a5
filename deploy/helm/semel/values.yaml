# See docs/operations/kubernetes.md. NAME below is the release name, plus "-semel" unless it contains that word.

image:
  # Required. No image is published: build one and push it to your registry.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  # sha256:…, used instead of the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Pod NAME-2 is node 2. Changing the number of pods does not change the cluster's members.
replicas: 3
clusterDomain: cluster.local
# Listen on [::] instead of 0.0.0.0, for pods with IPv6 addresses.
ipv6: false
# The --cluster-name of `semel setup` or `semel certs`.
clusterName: semel

init:
  # Lets `helm install` create a new, empty cluster until this time: RFC 3339, at most an hour ahead.
  # It is a deadline and not a switch, so that saved values can't replace a lost cluster with an empty one.
  until: ""

tls:
  # Secret with the files of `semel certs`, without the CA keys. Default: NAME-tls.
  secret: ""
  # Or let cert-manager issue them. Each is an issuerRef, such as { name: semel-peers, kind: Issuer }.
  certManager:
    clientsIssuer: {}
    peersIssuer: {}

auth:
  # Secret with `tokens.toml` (static tokens) and `token` (one of them, with the cluster permission). Default: NAME-admin.
  secret: ""

encryption:
  # Secret with `seal.keys` from `semel keys generate`. Turns on encryption at rest.
  secret: ""
  # Without that Secret, a new cluster is created only if this is true. It then stores callers' data as plain text.
  allowUnencrypted: false

# To change these later, see "Grow the volumes" in the manual.
persistence:
  size: 20Gi
  # Default: the cluster's default class.
  storageClass: ""

backup:
  # s3://bucket/prefix. Turns on continuous backup.
  url: ""
  # Without a URL, a new cluster is created only if this is true. Nothing then notices if it replaces a lost one.
  disabled: false
  # Required with encryption: another s3:// URL, for the key ring.
  keyringUrl: ""
  endpoint: ""
  region: ""
  # Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Not needed with a role on the service account.
  credentialsSecret: ""
  # Allows an http:// endpoint.
  allowHttp: false

# More settings, as the text of a TOML configuration file. The chart's own settings override it.
config: ""
logFormat: json
# These three apply to the nodes.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

resources:
  requests: { cpu: 500m, memory: 512Mi }
# Time allowed for a start, which may have to rebuild the store.
startupTimeoutSeconds: 3600

# "required" never puts two nodes on one machine. "preferred" is for trials on fewer machines.
antiAffinity: required
priorityClassName: ""

# These apply to all pods.
nodeSelector: {}
tolerations: []
podLabels: {}
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

serviceAccount:
  annotations: {}

# Only nodes may reach the peer port. The lists hold NetworkPolicy peers; an empty list admits everyone.
networkPolicy:
  enabled: true
  clientsFrom: []
  adminFrom: []

# Needs the Prometheus Operator. The job names match deploy/prometheus/alerts.yml.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

proxy:
  enabled: false
  replicas: 2
  upstream: ""
  # Secret with `token`, which needs the claim permission.
  tokenSecret: ""
  # The text of the proxy's TOML file. [proxy] needs `release`, and `credential_headers` or a `principal`.
  # A principal from a header also needs `trusted_proxies`, with the addresses of your gateway's pods.
  config: ""
  # Keep it above drain_timeout_s plus 15: a request that is cut off has an unknown outcome.
  terminationGracePeriodSeconds: 120
  args: []
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  resources:
    requests: { cpu: 100m, memory: 128Mi }

reconciler:
  enabled: false
  replicas: 1
  # Secret with `token`, which needs the reconcile permission.
  tokenSecret: ""
  terminationGracePeriodSeconds: 30
  # Arguments of `semel reconcile`, with --url, --postgres or --mysql, and --service or --operation. The image has no shell for --exec.
  args: []
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  resources:
    requests: { cpu: 50m, memory: 64Mi }
