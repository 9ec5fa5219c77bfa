{{- $apart := .Values.controllers.apart }}
{{- if and (not $apart) (lt (int .Values.brokers.replicas) (int .Values.controllers.replicas)) }}
{{- fail "in combined mode, there cannot be more controllers than brokers: lower controllers.replicas to brokers.replicas, or set controllers.apart=true" }}
{{- end }}
{{- $repository := required "set image.repository to the repository that you pushed the image to" .Values.image.repository }}
{{- range $kind := ternary (list "controller" "broker") (list "broker") $apart }}
{{- $pool := get $.Values (printf "%ss" $kind) }}
{{- $name := printf "%s-%s" $.Release.Name $kind }}
{{- $labels := set (include "ottla.labels" $ | fromYaml) "app.kubernetes.io/component" $kind | toJson }}
{{- $port := ternary 9092 9093 (eq $kind "broker") }}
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
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  serviceName: {{ $name }}
  replicas: {{ $pool.replicas }}
  # Readiness requires a controller majority, so pods start in parallel. Updates still roll one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: 5
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations:
        checksum/config: {{ include "ottla.properties" $ | sha256sum | quote }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 300
      imagePullSecrets: {{ toJson $.Values.image.pullSecrets }}
      nodeSelector: {{ toJson $pool.nodeSelector }}
      tolerations: {{ toJson $pool.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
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
          image: {{ printf "%s:%s" $repository ($.Values.image.tag | default $.Chart.AppVersion) | quote }}
          command:
            - bash
            - -eac
            - |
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
              value: {{ $.Values.clusterId | default (printf "%s/%s" $.Release.Namespace $.Release.Name | sha256sum | printf "%.21sA") | quote }}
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
          # Allows a day for log recovery, which starts over if interrupted.
          startupProbe: {httpGet: {path: /startupz, port: http}, periodSeconds: 2, failureThreshold: 43200}
          livenessProbe: {httpGet: {path: /livez, port: http}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          # Rolling updates and drains wait until this pod's replicas are back in sync.
          readinessProbe: {httpGet: {path: /readyz/in-sync, port: http}, periodSeconds: 3, timeoutSeconds: 3}
          resources: {{ toJson $pool.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka/data}
            - {name: config, mountPath: /mnt/shared/config, readOnly: true}
            - {name: token, mountPath: /etc/ottla/metrics, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if $.Values.filesSecret }}
            - {name: files, mountPath: /etc/kafka/secrets, readOnly: true}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $.Release.Name }}-config}}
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
