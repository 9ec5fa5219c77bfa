# Small requests on many connections, with each node as a leader, call the JVMs' replication code most often.
name: Warms up three nodes
setup: {topics: {bench: {partitions: 3}}}
client: {linger.ms: 0}
scenarios:
  load: {topic: bench, vus: 6, producers: 6, records: 3, duration: 20s, value: {size: 100}, key: {count: 1000}}
