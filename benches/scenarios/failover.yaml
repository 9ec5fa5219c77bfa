# Each node leads one partition. The benchmark stops or kills a node while this runs.
name: 200 records per second to three partitions
setup: {topics: {bench: {partitions: 3}}}
client: {linger.ms: 0}
scenarios:
  load: {topic: bench, rate: 200, duration: 4s, key: {count: 1000}}
