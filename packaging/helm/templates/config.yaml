{{- if include "ottla.enabled" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ottla.fullname" . }}-config
  labels: {{- include "ottla.labels" . | nindent 4 }}
data:
  server.properties: | {{- include "ottla.properties" . | trim | nindent 4 }}
{{- end }}
