{{- if include "ottla.enabled" . }}
{{- if not .Values.metrics.tokenSecret }}
{{- $name := printf "%s-metrics" (include "ottla.fullname" .) }}
# Probes need the HTTP listener on the pod's IP. /metrics exposes topic names and client ids, so it requires a token.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
data:
  token: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "token" (randAlphaNum 32 | b64enc) | quote }}
{{- end }}
{{- if .Values.metrics.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "ottla.fullname" . | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "ottla.labels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      authorization:
        credentials: {name: {{ include "ottla.tokenSecret" . }}, key: token}
{{- end }}
{{- end }}
