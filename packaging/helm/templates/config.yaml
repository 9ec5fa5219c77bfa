{{- if include "ottla.enabled" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ottla.fullname" . }}-config
  labels: {{- include "ottla.labels" . | nindent 4 }}
data:
  server.properties: | {{- include "ottla.properties" . | trim | nindent 4 }}
  # For the readiness probe and the upgrade check. Unlike the pod template, these can change without a restart.
  revision: {{ include "ottla.revision" . | quote }}
  {{- range include "ottla.kinds" . | splitList " " }}
  {{ . }}-replicas: {{ (get $.Values (printf "%ss" .)).replicas | int | quote }}
  {{- end }}
{{- end }}
