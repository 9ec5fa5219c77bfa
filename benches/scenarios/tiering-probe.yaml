name: 500 small requests per second, beside tiered storage
setup: {topics: {probe: {partitions: 1}}}
client: {linger.ms: 0}
scenarios:
  load: {topic: probe, rate: 500, duration: 8s}
