# The number of nodes. It must be at least replicationFactor, or 0 to suspend the cluster.
replicas: 4
# The default number of copies of each key. It cannot change after the installation.
replicationFactor: 3
# Whether the first installation creates the cluster. With `helm template` or Argo CD, set this to false afterwards.
createCluster: true

image:
  repository: chinwag
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Further node settings, by the names of their flags. Example: { repair-bandwidth: 100MiB, log: debug }
settings:
  log-format: json

resources:
  requests: { cpu: 500m }
  # The memory limit is required, in Mi or Gi.
  limits: { memory: 1Gi }
# The node's --memory, as a percentage of the container's limit. The rest is for bursts and the page cache.
# The node warns above 80.
memoryPercent: 70

# Kubernetes does not allow changes to these values after the installation.
persistence:
  size: 10Gi
  # The default is the cluster's default storage class.
  storageClass: ""

clusterSecret:
  # A Secret with the key cluster.secret. By default, the chart generates one, and keeps it on uninstall.
  existingSecret: ""

# Your own certificate authority, for QUIC connections between nodes and from clients.
tls:
  # A Secret with ca.crt, tls.crt and tls.key. The certificate needs the name member.chinwag.internal.
  existingSecret: ""
  # To migrate a running cluster, upgrade to accept, then to prefer, and then to require.
  mode: require

# The HTTP API, the dashboard and the metrics.
http:
  # A Secret with ca.crt, tls.crt and tls.key, which also serves the Redis protocol.
  # By default, the chart generates a certificate for the names of its services, valid for ten years.
  existingSecret: ""
  service: { type: ClusterIP, port: 8443, annotations: {} }

# The Redis protocol.
resp:
  enabled: false
  service: { type: ClusterIP, port: 6379, annotations: {} }

# Spreads the pods, and the replicas of each key, over zones. This creates a ClusterRole that can read nodes.
zones:
  enabled: false
  label: topology.kubernetes.io/zone

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

# Requires the Prometheus Operator.
serviceMonitor:
  enabled: false
  # A Secret whose key `token` holds a token that may read metrics.
  tokenSecret: ""
  interval: 30s
  labels: {}

# The time in which a pod that is scaled away must hand off its data. A restart waits at most five minutes.
terminationGracePeriodSeconds: 86400

fullnameOverride: ""
clusterDomain: cluster.local
podAnnotations: {}
podLabels: {}
nodeSelector: {}
affinity: {}
tolerations: []
priorityClassName: ""
podSecurityContext:
  runAsNonRoot: true
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
