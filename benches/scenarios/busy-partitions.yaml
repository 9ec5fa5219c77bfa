# The topic `others` is kept between runs, because Kafka takes long to create and delete it.
name: 500 records per second to one partition, while another client saturates 2,000 partitions
setup: {topics: {bench: {partitions: 1}, others: {partitions: 2000}}}
client: {linger.ms: 0}
scenarios:
  load: {topic: bench, rate: 500, duration: 3s}
  others: {topic: others, vus: 1, records: 4000, duration: 3s, value: {size: 100}, key: {count: 1000000}}
thresholds:
  kafka_produce_duration{scenario:load}: [min>0]
  kafka_records_sent{scenario:others}: [count>0]
