# false renders nothing. A parent chart can also use this as the dependency's `condition`.
enabled: true
# Object names start with the release name, followed by nameOverride if set; fullnameOverride replaces both.
# nameOverride also sets the label app.kubernetes.io/name. Neither can change after the installation.
nameOverride: ""
fullnameOverride: ""

image:
  # Required: the repository that you pushed the image to, such as registry.example/ottla.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  # Always, IfNotPresent or Never. Defaults to Kubernetes' choice for the tag.
  pullPolicy: ""
  # Secret names, as strings or as {name: NAME}. imagePullSecrets and global.imagePullSecrets are added to these.
  pullSecrets: []
imagePullSecrets: []

# Derived from the namespace and release name if empty. It cannot change once the volumes are formatted.
clusterId: ""
clusterDomain: cluster.local

# The quorum is static: `apart` and `replicas` cannot change after the first start, and an upgrade that changes the
# voters is rejected.
controllers:
  # true: dedicated controller pods. false: the first brokers are also controllers, and only `replicas` applies here.
  apart: false
  replicas: 3
  # Accepts a different controller.quorum.voters, to undo a wrong change or after upgrading to a dynamic quorum.
  allowVoterChange: false
  storage: {size: 2Gi, className: ""}
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  nodeSelector: {}
  tolerations: []

brokers:
  replicas: 3
  # Lowering `replicas` removes the highest brokers at once, and is rejected unless this has the same value. First
  # reassign their partitions with `ottla broker drain`. That marks a broker as draining: to scale up again, set this
  # back to 0, run `ottla broker undrain ID`, then `ottla cluster balance`.
  allowScaleDownTo: 0
  storage: {size: 20Gi, className: ""}
  resources:
    requests: {cpu: 500m, memory: 1Gi}
  nodeSelector: {}
  tolerations: []

podAnnotations: {}
podLabels: {}
priorityClassName: ""
# Any non-root user id works. On OpenShift, which assigns the ids, set both to null.
podSecurityContext:
  runAsUser: 1000
  fsGroup: 1000

# RollingUpdate restarts one pod at a time. With OnDelete, a pod is updated only when you delete it.
updateStrategy: RollingUpdate
# The Job that delays `helm upgrade` and `helm rollback` until the first pod can be restarted safely.
upgradeCheck:
  # The upgrade fails if a pod is still not in sync after this time. Keep it below Helm's --timeout.
  timeoutSeconds: 240
  podAnnotations: {}

# required: at most one broker and one dedicated controller per host. preferred: pods may share a host if necessary.
antiAffinity: required
# The pod label that sets broker.rack. Kubernetes 1.35 and later copy the zone label from the node to the pod.
rackLabel: topology.kubernetes.io/zone

# server.properties entries, which override the chart's. The listeners are CLIENT (9092), CONTROLLER (9093) and
# BROKER (9094).
config: {}
# A Secret to mount at /etc/kafka/secrets, for example with key stores.
filesSecret: ""
# A Secret with environment variables, such as KAFKA_SSL_KEYSTORE_PASSWORD.
environmentSecret: ""

schemaRegistry:
  # Serves the schema registry on port 8081 of every broker, with the TLS and SASL settings of the CLIENT listener.
  enabled: false

metrics:
  # A Secret with the bearer token for /metrics under the key `token`. If empty, the chart generates one. Set it if
  # you deploy with `helm template`, which would generate a new token each time.
  tokenSecret: ""
  # Creates a PodMonitor for the Prometheus Operator.
  podMonitor: false
