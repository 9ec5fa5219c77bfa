# Runs after fill.yaml, with the segments evicted from the page cache.
name: A consumer reads from disk while 1,000 records per second are produced
client: {linger.ms: 0, group.protocol: consumer}
scenarios:
  load: {topic: bench, rate: 1000, duration: 1s}
  reader: {topic: bench, action: consume, vus: 1, duration: 1s}
