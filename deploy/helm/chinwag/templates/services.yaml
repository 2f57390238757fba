{{- $name := include "chinwag.fullname" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "chinwag.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # A node becomes ready only after it has found its peers, so their names must resolve before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "chinwag.selector" . | nindent 4 }}
  ports:
    - { name: quic, port: 7001, protocol: UDP }
    - { name: metrics, port: 8443 }
{{- range $protocol := .Values.resp.enabled | ternary (list "http" "resp") (list "http") }}
{{- $service := index $.Values $protocol "service" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $protocol }}
  {{- include "chinwag.metadata" $ | nindent 2 }}
  annotations: {{ toJson $service.annotations }}
spec:
  type: {{ $service.type }}
  selector:
    {{- include "chinwag.selector" $ | nindent 4 }}
  ports:
    - { name: tls-{{ $protocol }}, port: {{ $service.port }}, targetPort: {{ $protocol }} }
{{- end }}
