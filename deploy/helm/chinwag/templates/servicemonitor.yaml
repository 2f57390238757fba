{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "chinwag.fullname" . }}
  {{- include "chinwag.metadata" . | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "chinwag.selector" . | nindent 6 }}
  endpoints:
    # Only the headless service has this port. It includes pods that are joining or leaving.
    - port: metrics
      scheme: https
      interval: {{ .Values.serviceMonitor.interval }}
      authorization:
        credentials:
          name: {{ required "serviceMonitor.tokenSecret must name a Secret with the key `token`" .Values.serviceMonitor.tokenSecret }}
          key: token
      tlsConfig:
        serverName: {{ include "chinwag.fullname" . }}-http.{{ .Release.Namespace }}.svc
        ca:
          secret: { name: {{ include "chinwag.httpSecret" . }}, key: ca.crt }
{{- end }}
