name: 4 MB/s in 16 KiB batches
setup: {topics: {bench: {partitions: 1}}}
client: {linger.ms: 0}
scenarios:
  load: {topic: bench, rate: 250, records: 15, duration: 2s}
