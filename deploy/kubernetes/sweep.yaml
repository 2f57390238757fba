# Runs a sweep as an Indexed Job, with one pod per shard. The ConfigMap `chinwag-sweep` must hold the experiment as
# `sweep.toml`. Afterwards, sweep-merge.yaml writes the report. See docs/how-to/sweep.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: chinwag-sweep }
spec:
  # The shards run on different machines, so the storage class must support shared volumes.
  accessModes: [ReadWriteMany]
  resources: { requests: { storage: 1Gi } }
---
apiVersion: batch/v1
kind: Job
metadata: { name: chinwag-sweep }
spec:
  completionMode: Indexed
  # `completions` must equal the count in --shard below.
  completions: 4
  parallelism: 4
  # A replacement pod resumes from the cache on the volume.
  backoffLimitPerIndex: 3
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext: { runAsNonRoot: true, fsGroup: 65532, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: sweep
          image: chinwag:0.5.0-study
          args:
            - experiment
            - sweep
            - /experiment/sweep.toml
            - --shard=$(JOB_COMPLETION_INDEX)/4
            - --out=/results/shards
            - --cache=/results/cache
          # The CPU limit determines the number of simulations that run at once.
          resources:
            requests: { cpu: "1", memory: 512Mi }
            limits: { cpu: "1" }
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: experiment, mountPath: /experiment, readOnly: true }
            - { name: results, mountPath: /results }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: experiment, configMap: { name: chinwag-sweep } }
        - { name: results, persistentVolumeClaim: { claimName: chinwag-sweep } }
        # Simulated disks keep their files here.
        - { name: tmp, emptyDir: {} }
