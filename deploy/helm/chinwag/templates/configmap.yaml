{{- range $key, $value := dict "n" "replicationFactor" "memory" "resources.limits.memory" }}
{{- if hasKey $.Values.settings $key }}
{{- fail (printf "the chart controls settings.%s; set %s instead" $key $value) }}
{{- end }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "chinwag.fullname" . }}
  {{- include "chinwag.metadata" . | nindent 2 }}
data:
  node.toml: {{ include "chinwag.settings" . | quote }}
