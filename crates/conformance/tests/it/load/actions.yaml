# Every action and every executor.
setup:
  topics: {load-a: {partitions: 3}, load-b: {partitions: 2}, load-c: {partitions: 2}, load-d: {}, load-copy: {}}
teardown: {deleteTopics: true}
client: {heartbeat.interval.ms: 100}
scenarios:
  fan: {action: e2e, topic: load-a, rate: 100, duration: 1s, subscriptions: 2, consumers: 2, key: {count: 9}}
  grouped: {action: e2e, topic: load-b, stages: [{duration: 1s, target: 100}], group: load, consumers: 2}
  write: {topic: load-c, executor: per-vu-iterations, vus: 3, iterations: 4, records: 5, value: {size: {min: 0, max: 99}}}
  read: {action: consume, topic: load-c, iterations: 6, records: 10, startTime: 200ms}
  copy: {action: txn, from: load-c, topic: load-copy, iterations: 1, startTime: 500ms}
  txn: {action: txn, topic: load-d, iterations: 4, records: 5, abortRate: 0.25}
  admin: {action: admin, call: create-delete-topic, vus: 1, duration: 200ms}
  churn: {action: churn, topic: load-a, startVUs: 2, stages: [{duration: 1s, target: 0}], stay: 100ms}
thresholds:
  checks: [rate==1]
  checks{scenario:copy,check:exactly once}: [rate==1]
  kafka_errors: [count==0]
  dropped_iterations: [count==0]
  kafka_records_received{scenario:fan}: [count==200]
  kafka_records_received{scenario:grouped}: [count==50]
  kafka_records_received{scenario:read}: [count==60]
  kafka_records_sent{scenario:txn}: [count==20]
  kafka_e2e_latency: [min>0, max<1m]
  kafka_txn_duration: [min>0]
  kafka_admin_duration: [min>0]
  kafka_join_duration: [min>0]
