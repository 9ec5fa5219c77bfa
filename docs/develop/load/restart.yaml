name: Orders while a broker restarts
setup:
  topics:
    orders: {partitions: 6, replicationFactor: 3, configs: {min.insync.replicas: 2}}
    invoices: {partitions: 3, replicationFactor: 3, configs: {min.insync.replicas: 2}}
teardown: {deleteTopics: true}
client: {linger.ms: 1, compression.type: lz4}

scenarios:
  orders:
    action: e2e
    topic: orders
    executor: ramping-arrival-rate
    startRate: 100
    stages:
      - {duration: 10s, target: 1000}
      - {duration: 20s, target: 1000}
    key: {count: 10000, distribution: zipf}
    value:
      template: '{"id": "{{uuid}}", "customer": {{key}}, "cents": {{int 100 99999}}, "at": {{time}}}'
  billing:
    action: txn
    from: orders
    topic: invoices
    vus: 1
    duration: 30s
    abortRate: 0.05
  restart:
    action: fault
    fault: stop
    node: 2
    startTime: 15s
    duration: 5s

thresholds:
  checks: [rate==1]
  kafka_e2e_latency{scenario:orders}: [p(99)<200]
  dropped_iterations:
    - {threshold: count==0, abortOnFail: true}
