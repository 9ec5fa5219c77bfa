name: 8 consumers that each read 50 MB/s
setup: {topics: {bench: {partitions: 1}}}
client: {linger.ms: 0, batch.size: 131072}
scenarios:
  load: {topic: bench, action: e2e, subscriptions: 8, rate: 500, records: 96, duration: 2s}
