{{- /* Each Secret is generated once. An upgrade copies its current contents. */}}
{{- $name := include "chinwag.fullname" . }}
{{- if not .Values.clusterSecret.existingSecret }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "chinwag.metadata" . | nindent 2 }}
  # The volumes outlive the release, and belong to this secret.
  annotations: { helm.sh/resource-policy: keep }
data:
  {{- with lookup "v1" "Secret" .Release.Namespace $name }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  {{- $base64url := randBytes 32 | replace "+" "-" | replace "/" "_" | trimSuffix "=" }}
  cluster.secret: {{ printf "chinwag-secret-1:%s\n" $base64url | b64enc }}
  {{- end }}
{{- end }}
{{- if not .Values.http.existingSecret }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ include "chinwag.httpSecret" . }}
  {{- include "chinwag.metadata" . | nindent 2 }}
data:
  {{- with lookup "v1" "Secret" .Release.Namespace (include "chinwag.httpSecret" .) }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  {{- $hosts := list "localhost" }}
  {{- range $service := list (print $name "-http") (print $name "-resp") }}
  {{- $host := print $service "." $.Release.Namespace }}
  {{- $hosts = concat $hosts (list $service $host (print $host ".svc") (print $host ".svc." $.Values.clusterDomain)) }}
  {{- end }}
  {{- $authority := genCA (print $name "-ca") 3650 }}
  {{- $certificate := genSignedCert $name (list "127.0.0.1") $hosts 3650 $authority }}
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
  {{- end }}
{{- end }}
