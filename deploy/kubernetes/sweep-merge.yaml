# Merges the shards of sweep.yaml. The tables go to the pod's log, and the result files to `report/` on the volume.
apiVersion: batch/v1
kind: Job
metadata: { name: chinwag-sweep-merge }
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext: { runAsNonRoot: true, fsGroup: 65532, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: merge
          image: chinwag:0.5.0-study
          args: [experiment, merge, /results/shards, --out=/results/report]
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: results, mountPath: /results }
      volumes:
        - { name: results, persistentVolumeClaim: { claimName: chinwag-sweep } }
