{{/* `helm upgrade --reuse-values` omits the defaults of values that the previous chart lacked, so any may be unset. */}}
{{- define "ottla.enabled" -}}
{{ if ne (toString .Values.enabled) "false" }}true{{ end }}
{{- end }}

{{- define "ottla.hasSchemaRegistry" -}}
{{ if (.Values.schemaRegistry | default dict).enabled }}true{{ end }}
{{- end }}

{{/* Up to three brokers. The Service also resolves to pods that are down, but clients fail over between URLs. */}}
{{- define "ottla.schemaRegistryUrls" -}}
{{- $listener := get .Values.config "ottla.schema.registry.security.listener.name" | default "CLIENT" }}
{{- $protocols := get .Values.config "listener.security.protocol.map" | nospace }}
{{- $hasTls := regexMatch (printf "(?i)(^|,)%s:(SASL_)?SSL(,|$)" (regexQuoteMeta $listener)) $protocols }}
{{- $set := printf "%s-broker" (include "ottla.fullname" .) }}
{{- $urls := list }}
{{- range $index := until (min 3 .Values.brokers.replicas | int) }}
{{- $host := printf "%s-%d.%s.%s.svc.%s" $set $index $set $.Release.Namespace $.Values.clusterDomain }}
{{- $urls = append $urls (printf "%s://%s:8081" (ternary "https" "http" $hasTls) $host) }}
{{- end }}
{{- join "," $urls }}
{{- end }}

{{/* The prefix of all object names. */}}
{{- define "ottla.fullname" -}}
{{ .Values.fullnameOverride | default (list .Release.Name .Values.nameOverride | compact | join "-") }}
{{- end }}

{{/* The suffixes of the StatefulSets, separated by spaces. */}}
{{- define "ottla.kinds" -}}
{{ ternary "controller broker" "broker" .Values.controllers.apart }}
{{- end }}

{{- define "ottla.clusterId" -}}
{{ .Values.clusterId | default (printf "%s/%s" .Release.Namespace (include "ottla.fullname" .) | sha256sum | printf "%.21sA") }}
{{- end }}

{{- define "ottla.labels" -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default "ottla" | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "ottla.tokenSecret" -}}
{{ .Values.metrics.tokenSecret | default (printf "%s-metrics" (include "ottla.fullname" .)) | quote }}
{{- end }}

{{/* The pod spec fields that the nodes and the upgrade check share. */}}
{{- define "ottla.podFields" -}}
{{- $secrets := list }}
{{- range list .Values.image.pullSecrets .Values.imagePullSecrets (.Values.global | default dict).imagePullSecrets }}
{{- range ternary (list . | compact) . (kindIs "string" .) }}
{{- $secrets = append $secrets (ternary (dict "name" .) . (kindIs "string" .)) }}
{{- end }}
{{- end }}
{{- $context := dict "runAsUser" 1000 "fsGroup" 1000 }}
{{- if kindIs "map" .Values.podSecurityContext }}
{{- $context = deepCopy .Values.podSecurityContext }}
{{- end }}
{{- $defaults := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ uniq $secrets | toJson }}
securityContext: {{ mergeOverwrite $defaults $context | toJson }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The container fields that the nodes and the upgrade check share. */}}
{{- define "ottla.containerFields" -}}
{{- $repository := required "set image.repository to the repository that you pushed the image to" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Identifies a revision of the release. The number alone would not do: with `helm template`, it is always 1. */}}
{{- define "ottla.revision" -}}
{{ .Release.Revision }}-{{ include (print .Template.BasePath "/nodes.yaml") . | sha256sum }}
{{- end }}

{{/* The value of controller.quorum.voters in the given server.properties. */}}
{{- define "ottla.votersIn" -}}
{{ regexFind "(?m)^controller\\.quorum\\.voters=.*" . | trimPrefix "controller.quorum.voters=" }}
{{- end }}

{{/* The first controller's node id. Broker ids start at 0, dedicated controller ids at 1000. */}}
{{- define "ottla.firstController" -}}
{{ ternary 1000 0 .Values.controllers.apart }}
{{- end }}

{{/* The config shared by all nodes. It is the same for three or more brokers, so scaling up restarts no pod. */}}
{{- define "ottla.properties" -}}
{{- $set := printf "%s-%s" (include "ottla.fullname" .) (ternary "controller" "broker" .Values.controllers.apart) }}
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
{{- if include "ottla.hasSchemaRegistry" . }}
{{- $_ := set $all "ottla.schema.registry.listener" "0.0.0.0:8081" }}
{{- $_ := set $all "ottla.schema.registry.security.listener.name" "CLIENT" }}
{{- end }}
{{- range $key, $value := .Values.config }}
{{- $_ := set $all $key $value }}
{{- end }}
{{- range $key, $value := $all }}
{{- /* JSON escapes are valid in properties files, and toRawJson writes large numbers without an exponent. */}}
{{ $key }}={{ toRawJson $value | trimPrefix "\"" | trimSuffix "\"" }}
{{- end }}
{{- end }}
