name: Writes the 1 GB that a stopped follower must catch up with
client: {batch.size: 1000000}
scenarios:
  load: {topic: bench, vus: 16, records: 32, iterations: 2000, maxDuration: 20s, value: {size: 16000, compressibility: 1}}
