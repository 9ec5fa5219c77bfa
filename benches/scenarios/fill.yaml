name: Fills the topic for catch-up.yaml
setup: {topics: {bench: {partitions: 1}}}
client: {batch.size: 65536}
scenarios:
  load: {topic: bench, vus: 16, records: 32, iterations: 2000, maxDuration: 2s, value: {size: 16000, compressibility: 1}}
