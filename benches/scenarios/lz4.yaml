name: 64 KiB batches compressed with LZ4
setup: {topics: {bench: {partitions: 1}}}
client: {batch.size: 65536, compression.type: lz4}
scenarios:
  load: {topic: bench, vus: 16, records: 250, iterations: 2000, maxDuration: 2s, value: {compressibility: 0.5}}
