image:
  # Where you have pushed the image, such as registry.example/ottla.
  repository: ""
  # The chart's version if empty.
  tag: ""
  pullSecrets: []

# Made from namespace and name if empty. Volumes keep the id of their first start.
clusterId: ""
clusterDomain: cluster.local

# The quorum is static: `apart` and `replicas` cannot change after the first start.
controllers:
  # false: the first brokers are the controllers too, and the rest of this section but `replicas` has no effect.
  apart: false
  replicas: 3
  storage: {size: 2Gi, className: ""}
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  nodeSelector: {}
  tolerations: []

brokers:
  # Before lowering it, move the partitions away with `ottla broker drain`.
  replicas: 3
  storage: {size: 20Gi, className: ""}
  resources:
    requests: {cpu: 500m, memory: 1Gi}
  nodeSelector: {}
  tolerations: []

# required: never two pods of one kind on a machine. preferred: only if there is no other.
antiAffinity: required
# Label of the pod that becomes broker.rack. Kubernetes 1.35 and later copy this one from the machine.
rackLabel: topology.kubernetes.io/zone

# Keys of server.properties, over those of the chart. The listeners are CLIENT (9092), CONTROLLER (9093) and BROKER (9094).
config: {}
# A Secret whose files are in /etc/kafka/secrets, such as key stores.
filesSecret: ""
# A Secret with variables, such as KAFKA_SSL_KEYSTORE_PASSWORD.
environmentSecret: ""

metrics:
  # A Secret whose key `token` opens /metrics. If empty the chart makes one; tools that only render it must name their own.
  tokenSecret: ""
  # For the Prometheus operator.
  podMonitor: false
