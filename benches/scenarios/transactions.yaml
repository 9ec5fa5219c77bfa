name: Single-record transactions
setup: {topics: {bench: {partitions: 1}}}
client: {linger.ms: 0}
scenarios:
  load: {topic: bench, action: txn, vus: 1, duration: 2s, value: {size: 100}}
