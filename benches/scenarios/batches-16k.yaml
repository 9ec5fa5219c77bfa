name: Records of 1 KiB in batches of 16 KiB
setup: {topics: {bench: {partitions: 1}}}
client: {batch.size: 16384}
scenarios:
  load: {topic: bench, vus: 16, records: 250, iterations: 2000, maxDuration: 2s}
