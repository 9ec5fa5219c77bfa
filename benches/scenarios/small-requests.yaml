name: One record per request, on 100 connections
setup: {topics: {bench: {partitions: 1}}}
client: {linger.ms: 0, batch.size: 0}
scenarios:
  load: {topic: bench, vus: 100, producers: 100, duration: 2s, value: {size: 100}}
