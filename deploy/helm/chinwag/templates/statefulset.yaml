{{- $name := include "chinwag.fullname" . }}
{{- if and .Values.replicas (lt (int .Values.replicas) (int .Values.replicationFactor)) }}
{{- fail (printf "replicas is %v, but must be 0 or at least replicationFactor (%v)" .Values.replicas .Values.replicationFactor) }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "chinwag.metadata" . | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}
  # No pod is ready before the cluster is created, which needs all seed nodes. Rolling updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "chinwag.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "chinwag.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/settings: {{ include "chinwag.settings" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- include "chinwag.podSettings" . | nindent 6 }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "chinwag.selector" . | nindent 14 }}
        {{- if .Values.zones.enabled }}
        - maxSkew: 1
          topologyKey: {{ .Values.zones.label }}
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              {{- include "chinwag.selector" . | nindent 14 }}
        {{- end }}
      containers:
        - name: chinwag
          {{- include "chinwag.containerSettings" . | nindent 10 }}
          args:
            - node
            - --config=/etc/chinwag/settings/node.toml
            {{- if .Values.tls.existingSecret }}
            - --tls-ca=/etc/chinwag/tls/ca.crt
            - --tls-cert=/etc/chinwag/tls/tls.crt
            - --tls-key=/etc/chinwag/tls/tls.key
            - --tls-mode={{ .Values.tls.mode }}
            {{- end }}
          # Commands that run through `kubectl exec` inherit these variables.
          env:
            - { name: CHINWAG_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: CHINWAG_ADVERTISE, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - { name: CHINWAG_STATEFUL_SET, value: {{ quote $name }} }
            # The address [::] covers both IPv4 and IPv6.
            - { name: CHINWAG_LISTEN, value: "[::]:7001" }
            - { name: CHINWAG_GOSSIP_LISTEN, value: "[::]:7101" }
            - { name: CHINWAG_SEED_NODE, value: {{ include "chinwag.seeds" . | quote }} }
            {{- include "chinwag.credentialVariables" . | nindent 12 }}
            - { name: CHINWAG_DATA, value: /data/member }
            - { name: CHINWAG_N, value: {{ quote .Values.replicationFactor }} }
            - { name: CHINWAG_MEMORY, value: {{ include "chinwag.memory" . }} }
            - { name: CHINWAG_HTTP, value: "[::]:8443" }
            - { name: CHINWAG_HTTP_CERT, value: /etc/chinwag/http/tls.crt }
            - { name: CHINWAG_HTTP_KEY, value: /etc/chinwag/http/tls.key }
            {{- if .Values.resp.enabled }}
            - { name: CHINWAG_RESP, value: "[::]:6379" }
            {{- end }}
            {{- if .Values.zones.enabled }}
            - { name: CHINWAG_ZONE_LABEL, value: {{ quote .Values.zones.label }} }
            {{- end }}
          ports:
            - { name: quic, containerPort: 7001, protocol: UDP }
            - { name: gossip, containerPort: 7101, protocol: UDP }
            - { name: http, containerPort: 8443 }
            {{- if .Values.resp.enabled }}
            - { name: resp, containerPort: 6379 }
            {{- end }}
          # Recovery after a crash may take up to an hour before the pod is restarted.
          startupProbe:
            httpGet: { path: /health/live, port: http, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: { path: /health/live, port: http, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: { path: /health/ready, port: http, scheme: HTTPS }
            periodSeconds: 3
            timeoutSeconds: 3
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: settings, mountPath: /etc/chinwag/settings }
            - { name: http, mountPath: /etc/chinwag/http }
            {{- include "chinwag.credentialMounts" . | nindent 12 }}
      volumes:
        - name: settings
          configMap: { name: {{ $name }} }
        - name: http
          secret: { secretName: {{ include "chinwag.httpSecret" . }}, defaultMode: 0440 }
        {{- include "chinwag.credentialVolumes" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ quote .Values.persistence.size }} } }
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
