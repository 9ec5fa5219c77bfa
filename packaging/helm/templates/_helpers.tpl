{{- define "ottla.labels" -}}
app.kubernetes.io/name: ottla
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "ottla.tokenSecret" -}}
{{ .Values.metrics.tokenSecret | default (printf "%s-metrics" .Release.Name) | quote }}
{{- end }}

{{/* The first controller's node id. Broker ids start at 0, dedicated controller ids at 1000. */}}
{{- define "ottla.firstController" -}}
{{ ternary 1000 0 .Values.controllers.apart }}
{{- end }}

{{/* The config shared by all nodes. It is the same for three or more brokers, so scaling up restarts no pod. */}}
{{- define "ottla.properties" -}}
{{- $set := printf "%s-%s" .Release.Name (ternary "controller" "broker" .Values.controllers.apart) }}
{{- $voters := list }}
{{- range $index := until (int .Values.controllers.replicas) }}
{{- $id := add $index (include "ottla.firstController" $) }}
{{- $voters = append $voters (printf "%d@%s-%d.%s.%s.svc.%s:9093" $id $set $index $set $.Release.Namespace $.Values.clusterDomain) }}
{{- end }}
{{- $replicas := min 3 .Values.brokers.replicas }}
{{- $inSync := max 1 (sub $replicas 1) }}
{{- $all := dict
  "controller.quorum.voters" (join "," $voters)
  "controller.listener.names" "CONTROLLER"
  "inter.broker.listener.name" "BROKER"
  "listener.security.protocol.map" "CLIENT:PLAINTEXT,BROKER:PLAINTEXT,CONTROLLER:PLAINTEXT"
  "log.dirs" "/var/lib/kafka/data/log"
  "default.replication.factor" $replicas
  "offsets.topic.replication.factor" $replicas
  "transaction.state.log.replication.factor" $replicas
  "share.coordinator.state.topic.replication.factor" $replicas
  "share.coordinator.state.topic.min.isr" $inSync
  "min.insync.replicas" $inSync
  "transaction.state.log.min.isr" $inSync
  "ottla.http.listener" "0.0.0.0:9404"
  "ottla.http.token.file" "/etc/ottla/metrics/token" }}
{{- range $key, $value := .Values.config }}
{{- $_ := set $all $key $value }}
{{- end }}
{{- range $key, $value := $all }}
{{- /* JSON escapes are valid in properties files, and toRawJson writes large numbers without an exponent. */}}
{{ $key }}={{ toRawJson $value | trimPrefix "\"" | trimSuffix "\"" }}
{{- end }}
{{- end }}
