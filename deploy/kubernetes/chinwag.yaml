# Four members. docs/how-to/deploy.md says how to make the image and the secret, and how to scale.
apiVersion: v1
kind: Service
metadata: { name: chinwag }
spec:
  clusterIP: None
  # A member is ready only once it has found the others.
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
  # The first founds the cluster only once most of its seeds answer. Updates still take one at a time.
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: chinwag } }
  template:
    metadata: { labels: { app: chinwag } }
    spec:
      # How long preStop may wait.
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
