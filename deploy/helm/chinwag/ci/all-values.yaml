# Enables every optional part of the chart, for deploy/helm/check.sh.
settings: { durability: 1s, repair-bandwidth: 33554432, read-repair: off, kind: lww }
resources: { limits: { memory: 1.5Gi } }
persistence: { storageClass: fast }
clusterSecret: { existingSecret: own-secret }
tls: { existingSecret: own-node-certificate }
http: { existingSecret: own-http-certificate, service: { annotations: { team: storage } } }
resp: { enabled: true }
zones: { enabled: true }
serviceMonitor: { enabled: true, tokenSecret: own-token, labels: { release: prometheus } }
imagePullSecrets: [{ name: registry }]
podAnnotations: { team: storage }
podLabels: { team: storage }
nodeSelector: { disk: ssd }
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{ matchExpressions: [{ key: storage, operator: Exists }] }]
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app.kubernetes.io/name: chinwag } } }
tolerations: [{ key: dedicated, operator: Exists }]
priorityClassName: high
