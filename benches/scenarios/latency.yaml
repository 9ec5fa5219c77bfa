name: 5,000 records per second, from producer to consumer
setup: {topics: {bench: {partitions: 1}}}
client: {linger.ms: 0}
scenarios:
  load: {topic: bench, action: e2e, rate: 5000, duration: 2s}
