name: 100-byte records on 16 partitions
setup: {topics: {bench: {partitions: 16}}}
client: {batch.size: 16384}
scenarios:
  load: {topic: bench, vus: 16, records: 1000, iterations: 2000, maxDuration: 2s, value: {size: 100}}
