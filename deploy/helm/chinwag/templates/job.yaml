{{- /*
The Job that creates the cluster. It is not a hook, because `helm install --wait` runs hooks only after the pods are ready.
Helm keeps the completed Job as the record that the cluster exists, so a rollback or a repeated `kubectl apply` does not run it again.
*/}}
{{- with include "chinwag.initJob" . }}
{{- $name := include "chinwag.fullname" $ -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ . }}
  {{- include "chinwag.metadata" $ | nindent 2 }}
  annotations: { helm.sh/resource-policy: keep }
spec:
  # The deadline keeps an abandoned attempt from creating a cluster much later.
  activeDeadlineSeconds: 3600
  backoffLimit: 100
  template:
    metadata:
      # The services and the disruption budget must not select this pod.
      labels:
        app.kubernetes.io/name: chinwag-init
        app.kubernetes.io/instance: {{ quote $.Release.Name }}
        {{- with $.Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      # The command fails, and is repeated, while the nodes' pods do not run yet.
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      {{- include "chinwag.podSettings" $ | nindent 6 }}
      {{- /* An anti-affinity to the nodes could leave no machine for this pod. */}}
      {{- with pick ($.Values.affinity | default dict) "nodeAffinity" }}
      affinity: {{ toJson . }}
      {{- end }}
      containers:
        - name: init
          {{- include "chinwag.containerSettings" $ | nindent 10 }}
          args: [cluster, init, --connect={{ $name }}-0.{{ $name }}]
          env:
            {{- include "chinwag.credentialVariables" $ | nindent 12 }}
          resources:
            requests: { cpu: 10m, memory: 64Mi }
            limits: {{ toJson $.Values.resources.limits }}
          volumeMounts:
            {{- include "chinwag.credentialMounts" $ | nindent 12 }}
      volumes:
        {{- include "chinwag.credentialVolumes" $ | nindent 8 }}
{{- end }}
