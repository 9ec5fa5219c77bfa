{{/* Fails on values that cannot work, and on changes that an installed cluster would not survive. */}}
{{- define "ottla.validate" -}}
{{- if and (not .Values.controllers.apart) (lt (int .Values.brokers.replicas) (int .Values.controllers.replicas)) }}
{{- fail "in combined mode, there cannot be more controllers than brokers: lower controllers.replicas to brokers.replicas, or set controllers.apart=true" }}
{{- end }}
{{- $brokers := int .Values.brokers.replicas }}
{{- $allowed := int .Values.brokers.allowScaleDownTo }}
{{- /* Otherwise `--reuse-values` would carry the permission over to a later scale-down. */}}
{{- if and $allowed (ne $allowed $brokers) }}
{{- fail "brokers.allowScaleDownTo differs from brokers.replicas: set it to 0, or to the same value to scale down" }}
{{- end }}
{{- range $key, $_ := .Values.podLabels }}
{{- if has $key (list "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/component") }}
{{- fail (printf "remove %s from podLabels: the chart selects its pods by that label" $key) }}
{{- end }}
{{- end }}
{{- $registry := get .Values.config "ottla.schema.registry.listener" | toString }}
{{- if and (include "ottla.hasSchemaRegistry" .) $registry (not (hasSuffix ":8081" $registry)) }}
{{- fail "with schemaRegistry.enabled, the Service expects port 8081: remove ottla.schema.registry.listener from config" }}
{{- end }}
{{- $names := list }}
{{- range include "ottla.kinds" . | splitList " " }}
{{- $name := printf "%s-%s" (include "ottla.fullname" $) . }}
{{- /* Kubernetes appends a hash to the name, and uses the result as a label value. */}}
{{- if gt (len $name) 52 }}
{{- fail (printf "the StatefulSet name %s is longer than 52 characters: set a shorter fullnameOverride" $name) }}
{{- end }}
{{- $names = append $names $name }}
{{- end }}
{{- include "ottla.validateVoters" . }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $container := first .spec.template.spec.containers }}
{{- /* A release can contain this chart several times, under different aliases. */}}
{{- $isSameChart := eq (dig "metadata" "annotations" "ottla/chart" $.Chart.Name .) $.Chart.Name }}
{{- $isSameRelease := eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" .) $.Release.Name }}
{{- if and $isSameChart $isSameRelease (eq $container.name "ottla") }}
{{- if not (has .metadata.name $names) }}
{{- fail (printf "this upgrade would delete the StatefulSet %s: restore nameOverride, fullnameOverride and controllers.apart" .metadata.name) }}
{{- end }}
{{- if and (hasSuffix "-broker" .metadata.name) (gt (int .spec.replicas) $brokers) (not $allowed) }}
{{- fail (printf "this upgrade would scale down from %d to %d brokers, which may hold replicas: run `ottla broker drain` for each id from %d up, then set brokers.allowScaleDownTo=%d" (int .spec.replicas) $brokers $brokers $brokers) }}
{{- end }}
{{- range $container.env }}
{{- if and (eq .name "CLUSTER_ID") (ne (toString .value) (include "ottla.clusterId" $)) }}
{{- fail (printf "this upgrade would change the cluster id, which the volumes were formatted with: set clusterId=%s" .value) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "ottla.validateVoters" -}}
{{- $configMap := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-config" (include "ottla.fullname" .)) }}
{{- $installed := include "ottla.votersIn" (dig "data" "server.properties" "" $configMap) }}
{{- $voters := include "ottla.votersIn" (include "ottla.properties" .) }}
{{- if and $installed (ne $installed $voters) (not .Values.controllers.allowVoterChange) }}
{{- fail (printf "this upgrade would change the static voters from %q to %q, which can split the quorum: restore controllers.replicas, controllers.apart, clusterDomain and config, or see controllers.allowVoterChange" $installed $voters) }}
{{- end }}
{{- end }}
