{{- if include "ottla.enabled" . }}
{{- include "ottla.validate" . }}
{{- $apart := .Values.controllers.apart }}
{{- $failureThreshold := 3 }}
{{- range $kind := include "ottla.kinds" . | splitList " " }}
{{- $pool := get $.Values (printf "%ss" $kind) }}
{{- $name := printf "%s-%s" (include "ottla.fullname" $) $kind }}
{{- $labels := set (include "ottla.labels" $ | fromYaml) "app.kubernetes.io/component" $kind | toJson }}
{{- $port := ternary 9092 9093 (eq $kind "broker") }}
{{- $hasRegistry := and (eq $kind "broker") (include "ottla.hasSchemaRegistry" $) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  clusterIP: None
  # Nodes must resolve each other to become ready, and a broker already serves clients while it catches up.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - {name: tcp-{{ $kind }}, port: {{ $port }}}
    {{- if $hasRegistry }}
    - {name: tcp-registry, port: 8081}
    {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  # unhealthyPodEvictionPolicy: AlwaysAllow would be unsafe, because a pod that is not ready may be serving clients.
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
  annotations: {ottla/chart: {{ quote $.Chart.Name }}}
spec:
  serviceName: {{ $name }}
  replicas: {{ $pool.replicas }}
  # Readiness requires a controller majority, so pods start in parallel. With this policy, an update ignores the pods
  # that it has not reached yet; the upgrade check and the readiness probe make up for that.
  podManagementPolicy: Parallel
  {{- if eq (toString $.Values.updateStrategy) "OnDelete" }}
  updateStrategy: {type: OnDelete}
  {{- else }}
  updateStrategy: {type: RollingUpdate}
  {{- end }}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ merge (fromJson $labels) ($.Values.podLabels | default dict) | toJson }}
      {{- $checksum := dict "checksum/config" (include "ottla.properties" $ | sha256sum) }}
      annotations: {{ merge $checksum ($.Values.podAnnotations | default dict) | toJson }}
    spec:
      {{- include "ottla.podFields" $ | nindent 6 }}
      terminationGracePeriodSeconds: 300
      nodeSelector: {{ toJson $pool.nodeSelector }}
      tolerations: {{ toJson $pool.tolerations }}
      affinity:
        podAntiAffinity:
          {{- $term := printf "{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: %s}}" $labels }}
          {{- if eq $.Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ $term }}}]
          {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ $labels }}
      containers:
        - name: ottla
          {{- include "ottla.containerFields" $ | nindent 10 }}
          command:
            - bash
            - -eac
            - |
              rm -f "$FAILURES_FILE"
              index=${POD##*-}
              {{- if eq $kind "controller" }}
              let KAFKA_NODE_ID=index+{{ include "ottla.firstController" $ }}
              KAFKA_PROCESS_ROLES=controller
              KAFKA_LISTENERS=CONTROLLER://:9093
              KAFKA_ADVERTISED_LISTENERS=CONTROLLER://$POD.$DOMAIN:9093
              {{- else }}
              KAFKA_NODE_ID=$index
              KAFKA_PROCESS_ROLES=broker
              KAFKA_LISTENERS=CLIENT://:9092,BROKER://:9094
              KAFKA_ADVERTISED_LISTENERS=CLIENT://$POD.$DOMAIN:9092,BROKER://$POD.$DOMAIN:9094
              {{- end }}
              {{- if not $apart }}
              if ((index < {{ $.Values.controllers.replicas }})); then
                KAFKA_PROCESS_ROLES+=,controller
                KAFKA_LISTENERS+=,CONTROLLER://:9093
                KAFKA_ADVERTISED_LISTENERS+=,CONTROLLER://$POD.$DOMAIN:9093
              fi
              {{- end }}
              exec /etc/kafka/docker/run
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: DOMAIN
              value: {{ printf "%s.%s.svc.%s" $name $.Release.Namespace $.Values.clusterDomain | quote }}
            - name: CLUSTER_ID
              value: {{ include "ottla.clusterId" $ | quote }}
            # The readiness probe's count of consecutive failures, and the count at which the pod is not ready.
            - name: FAILURES_FILE
              value: /tmp/readiness-failures
            - name: FAILURE_THRESHOLD
              value: {{ quote $failureThreshold }}
            - name: OTTLA_HTTP_TOKEN_FILE
              value: /etc/ottla/metrics/token
            {{- if and $.Values.rackLabel (eq $kind "broker") }}
            - name: KAFKA_BROKER_RACK
              valueFrom: {fieldRef: {fieldPath: {{ printf "metadata.labels['%s']" $.Values.rackLabel | quote }}}}
            {{- end }}
          {{- with $.Values.environmentSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          ports:
            - {name: {{ $kind }}, containerPort: {{ $port }}}
            - {name: http, containerPort: 9404}
            {{- if $hasRegistry }}
            - {name: registry, containerPort: 8081}
            {{- end }}
          # Allows a day for log recovery, which starts over if interrupted.
          startupProbe: {httpGet: {path: /startupz, port: http}, periodSeconds: 2, failureThreshold: 43200}
          livenessProbe: {httpGet: {path: /livez, port: http}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          # Rolling updates and drains wait until this pod's replicas are back in sync.
          readinessProbe:
            exec:
              command:
                - bash
                - -c
                - | {{- include "ottla.readinessProbe" $ | nindent 18 }}
            periodSeconds: 3
            timeoutSeconds: 60
            failureThreshold: {{ $failureThreshold }}
          resources: {{ toJson $pool.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka/data}
            - {name: config, mountPath: /mnt/shared/config, readOnly: true}
            - {name: token, mountPath: /etc/ottla/metrics, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if $.Values.filesSecret }}
            - {name: files, mountPath: /etc/kafka/secrets, readOnly: true}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ include "ottla.fullname" $ }}-config}}
        - {name: token, secret: {secretName: {{ include "ottla.tokenSecret" $ }}}}
        - {name: tmp, emptyDir: {}}
        {{- with $.Values.filesSecret }}
        - {name: files, secret: {secretName: {{ quote . }}}}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $pool.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote $pool.storage.size }}}
{{- end }}
{{- end }}
