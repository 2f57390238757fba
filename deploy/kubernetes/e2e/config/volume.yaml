---
apiVersion: v1
kind: PersistentVolume
metadata: { name: "volume-@INDEX@" }
spec:
  capacity: { storage: 10Gi }
  accessModes: [ReadWriteOnce]
  local: { path: "@CACHE@/state/volumes/@INDEX@" }
  nodeAffinity:
    required:
      nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/os, operator: Exists }] }]
