# A four-node cluster. docs/how-to/deploy.md describes how to build the image, create the secret, and scale the cluster.
# This manifest uses the aliases `chinwag status` and CHINWAG_SEED, so that it works with 0.1.1 images as well as newer ones.
apiVersion: v1
kind: Service
metadata: { name: chinwag }
spec:
  clusterIP: None
  # A node becomes ready only after it has found its peers, so their names must resolve before they are ready.
  publishNotReadyAddresses: true
  selector: { app: chinwag }
  ports:
    - { name: quic, port: 7001, protocol: UDP }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: chinwag }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: chinwag } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: chinwag }
spec:
  serviceName: chinwag
  replicas: 4
  # Pods must start in parallel, because the first node bootstraps the cluster only when a majority of its seed nodes respond.
  # Rolling updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: chinwag } }
  template:
    metadata: { labels: { app: chinwag } }
    spec:
      # This limits how long the preStop hook waits until the node is safe to stop.
      terminationGracePeriodSeconds: 300
      automountServiceAccountToken: false
      securityContext: { runAsNonRoot: true, fsGroup: 65532, seccompProfile: { type: RuntimeDefault } }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: chinwag } }
      containers:
        - name: chinwag
          image: chinwag:0.1.1
          args: [node]
          env:
            - { name: CHINWAG_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: CHINWAG_ADVERTISE, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - { name: CHINWAG_LISTEN, value: "0.0.0.0:7001" }
            - { name: CHINWAG_GOSSIP_LISTEN, value: "0.0.0.0:7101" }
            - { name: CHINWAG_SEED, value: "chinwag-0.chinwag,chinwag-1.chinwag,chinwag-2.chinwag" }
            - { name: CHINWAG_SECRET, value: /etc/chinwag/cluster.secret }
            - { name: CHINWAG_DATA, value: /data/member }
            - { name: CHINWAG_MEMORY, value: 512MiB }
            - { name: CHINWAG_LOG_FORMAT, value: json }
          ports:
            - { name: quic, containerPort: 7001, protocol: UDP }
            - { name: gossip, containerPort: 7101, protocol: UDP }
          readinessProbe:
            exec: { command: [chinwag, status, --ready, --timeout, 2s] }
            periodSeconds: 5
            timeoutSeconds: 3
          lifecycle:
            preStop:
              exec: { command: [chinwag, status, --until-safe] }
          resources:
            requests: { cpu: 500m, memory: 1Gi }
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /etc/chinwag, readOnly: true }
      volumes:
        - { name: secret, secret: { secretName: chinwag, defaultMode: 0440 } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
