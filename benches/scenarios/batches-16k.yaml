name: 1 KiB records in 16 KiB batches
setup: {topics: {bench: {partitions: 1}}}
client: {batch.size: 16384}
scenarios:
  load: {topic: bench, vus: 16, records: 250, iterations: 2000, maxDuration: 2s}
