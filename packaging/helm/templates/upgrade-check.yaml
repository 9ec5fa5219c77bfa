{{- if and (include "ottla.enabled" .) (ne (toString .Values.updateStrategy) "OnDelete") }}
{{- $fullname := include "ottla.fullname" . }}
{{- $check := .Values.upgradeCheck | default dict }}
{{- $labels := set (include "ottla.labels" . | fromYaml) "app.kubernetes.io/component" "upgrade-check" }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $fullname }}-upgrade-check
  labels: {{ toJson $labels }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Helm does not delete a failed hook, even on uninstall.
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {{ merge $labels (.Values.podLabels | default dict) | toJson }}
      annotations: {{ $check.podAnnotations | default dict | toJson }}
    spec:
      {{- include "ottla.podFields" . | nindent 6 }}
      restartPolicy: Never
      nodeSelector: {{ toJson .Values.brokers.nodeSelector }}
      tolerations: {{ toJson .Values.brokers.tolerations }}
      containers:
        - name: upgrade-check
          {{- include "ottla.containerFields" . | nindent 10 }}
          command:
            - bash
            - -c
            - | {{- include "ottla.upgradeCheck" . | nindent 14 }}
            - upgrade-check
            {{- range include "ottla.kinds" . | splitList " " }}
            - {{ printf "%s-%s.%s.svc.%s:%d" $fullname . $.Release.Namespace $.Values.clusterDomain (int (get $.Values (printf "%ss" .)).replicas) | quote }}
            {{- end }}
          env:
            - name: TIMEOUT_SECONDS
              value: {{ $check.timeoutSeconds | default 240 | int | quote }}
            - name: REVISION
              value: {{ include "ottla.revision" . | quote }}
            - name: BROKERS
              value: {{ .Values.brokers.replicas | int | quote }}
            {{- if .Values.brokers.allowScaleDownTo }}
            - name: MAY_SCALE_DOWN
              value: "true"
            {{- end }}
            {{- if not .Values.controllers.allowVoterChange }}
            - name: VOTERS
              value: {{ include "ottla.votersIn" (include "ottla.properties" .) | quote }}
            {{- end }}
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {cpu: 500m, memory: 64Mi}
          volumeMounts:
            - {name: config, mountPath: /mnt/shared/config, readOnly: true}
      volumes:
        # A hook runs before the ConfigMap is updated, so this is the installed config.
        - {name: config, configMap: {name: {{ $fullname }}-config, optional: true}}
{{- end }}
