# Like busy-partitions.yaml, with the same load for every broker. A broker that falls a second behind runs out of VUs,
# and the dropped iterations fail the run.
name: 500 records per second to one partition, and 40,000 to 2,000 other partitions
setup: {topics: {bench: {partitions: 1}, others: {partitions: 2000}}}
client: {linger.ms: 0}
scenarios:
  load: {topic: bench, rate: 500, duration: 3s}
  others: {topic: others, rate: 10, maxVUs: 10, producers: 1, records: 4000, duration: 3s, value: {size: 100}, key: {count: 1000000}}
thresholds:
  kafka_produce_duration{scenario:load}: [min>0]
