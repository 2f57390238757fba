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

{{/* The node's --memory: memoryPercent of the container's limit. */}}
{{- define "chinwag.memory" -}}
{{- $limit := .Values.resources.limits.memory -}}
{{- $mebibytes := mulf (regexFind "[0-9.]+" $limit) (hasSuffix "Gi" $limit | ternary 1024 1) -}}
{{ divf (mulf $mebibytes .Values.memoryPercent) 100 | int }}MiB
{{- end }}

{{/* The node's configuration file. The node rejects unknown keys, so a misspelled setting is not ignored.
The keys keep their hyphens, which every version accepts. */}}
{{- define "chinwag.settings" -}}
{{- range $key, $value := .Values.settings }}
{{- /* YAML reads `on` and `off` as booleans. */}}
{{- if and (kindIs "bool" $value) (has $key (list "read-repair" "hinted-handoff" "anti-entropy")) }}
{{- $value = ternary "on" "off" $value }}
{{- end }}
{{- printf "%s = %s\n" $key (toJson $value) }}
{{- end }}
{{- end }}
