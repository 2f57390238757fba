{{/* The name of the StatefulSet, which Kubernetes limits to 52 characters, and the prefix of all other names. */}}
{{- define "chinwag.fullname" -}}
{{- $name := contains "chinwag" .Release.Name | ternary .Release.Name (printf "%s-chinwag" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "chinwag.selector" -}}
app.kubernetes.io/name: chinwag
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "chinwag.labels" -}}
{{ include "chinwag.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The metadata, other than the name, of every namespaced object. */}}
{{- define "chinwag.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "chinwag.labels" . | nindent 2 }}
{{- end }}

{{- define "chinwag.httpSecret" -}}
{{ .Values.http.existingSecret | default (printf "%s-http" (include "chinwag.fullname" .)) }}
{{- end }}

{{/* The first three pods. The list is the same for all larger clusters, so scaling restarts no pod. */}}
{{- define "chinwag.seeds" -}}
{{- $name := include "chinwag.fullname" . -}}
{{- range $ordinal := .Values.replicas | default 3 | min 3 | int | until -}}
{{ if $ordinal }},{{ end }}{{ $name }}-{{ $ordinal }}.{{ $name }}
{{- end -}}
{{- end }}

{{/* The name of the Job that creates the cluster, or nothing if the cluster exists.
Each attempt has its own number, because the pod template of a Job cannot change. */}}
{{- define "chinwag.initJob" -}}
{{- if .Values.createCluster }}
{{- $name := include "chinwag.fullname" . }}
{{- $prefix := print $name "-init-" }}
{{- $attempts := 0 }}
{{- $exists := false }}
{{- range (lookup "batch/v1" "Job" .Release.Namespace "").items }}
{{- if regexMatch (printf "^%s[0-9]+$" (regexQuoteMeta $prefix)) .metadata.name }}
{{- $attempts = trimPrefix $prefix .metadata.name | atoi | max $attempts }}
{{- $exists = or $exists (dig "status" "succeeded" 0 .) }}
{{- end }}
{{- end }}
{{- /* Nodes or volumes without any Job come from the chart 0.5.0, or their Job was deleted. */}}
{{- if not $attempts }}
{{- $volume := printf "data-%s-0" $name }}
{{- $exists = or (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $volume) }}
{{- end }}
{{- if not $exists }}{{ $prefix }}{{ add1 $attempts }}{{ end }}
{{- end }}
{{- end }}

{{/* The following parts are the same for the nodes and for the Job that creates the cluster. */}}
{{- define "chinwag.podSettings" -}}
# Service links would define further variables that begin with CHINWAG_.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "chinwag.containerSettings" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "chinwag.credentialVariables" -}}
- { name: CHINWAG_SECRET, value: /etc/chinwag/secret/cluster.secret }
{{- /* In the mode `accept`, commands must still use the cluster secret to verify the node. */}}
{{- if and .Values.tls.existingSecret (ne .Values.tls.mode "accept") }}
- { name: CHINWAG_TLS_CA, value: /etc/chinwag/tls/ca.crt }
- { name: CHINWAG_TLS_CERT, value: /etc/chinwag/tls/tls.crt }
- { name: CHINWAG_TLS_KEY, value: /etc/chinwag/tls/tls.key }
{{- end }}
{{- end }}

{{- define "chinwag.credentialMounts" -}}
- { name: secret, mountPath: /etc/chinwag/secret }
{{- if .Values.tls.existingSecret }}
- { name: tls, mountPath: /etc/chinwag/tls }
{{- end }}
{{- end }}

{{- define "chinwag.credentialVolumes" -}}
- name: secret
  secret: { secretName: {{ .Values.clusterSecret.existingSecret | default (include "chinwag.fullname" .) }}, defaultMode: 0440 }
{{- with .Values.tls.existingSecret }}
- name: tls
  secret: { secretName: {{ . }}, defaultMode: 0440 }
{{- end }}
{{- end }}

{{/* The node's --memory: memoryPercent of the container's limit. */}}
{{- define "chinwag.memory" -}}
{{- $limit := .Values.resources.limits.memory -}}
{{- $mebibytes := mulf (regexFind "[0-9.]+" $limit) (hasSuffix "Gi" $limit | ternary 1024 1) -}}
{{ divf (mulf $mebibytes .Values.memoryPercent) 100 | int }}MiB
{{- end }}

{{/* The node's configuration file. The node rejects unknown keys, so a misspelled setting is not ignored. */}}
{{- define "chinwag.settings" -}}
{{- range $key, $value := .Values.settings }}
{{- /* YAML reads `on` and `off` as booleans. */}}
{{- if and (kindIs "bool" $value) (has $key (list "read-repair" "hinted-handoff" "anti-entropy")) }}
{{- $value = ternary "on" "off" $value }}
{{- end }}
{{- printf "%s = %s\n" (replace "-" "_" $key) (toJson $value) }}
{{- end }}
{{- end }}
