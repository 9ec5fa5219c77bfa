setup:
  topics:
    t: {partitions: 3, replicationFactor: 3, configs: {min.insync.replicas: 2}}
scenarios:
  steady: {action: e2e, topic: t, rate: 100, duration: 4s, key: {count: 50}, gracefulStop: 1m}
  cut: {action: fault, fault: cut, node: 1, startTime: 200ms, duration: 600ms}
  pause: {action: fault, fault: pause, node: 3, startTime: 1s, duration: 300ms}
  kill: {action: fault, fault: kill, node: 2, startTime: 2s, duration: 500ms}
thresholds:
  kafka_records_received: [count==400]
  kafka_e2e_latency: [max>300]
