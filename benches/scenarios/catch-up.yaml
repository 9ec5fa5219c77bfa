# After batches-64k.yaml has filled the topic.
name: A consumer reads 1 GB from the disk while 1,000 records a second are written
client: {linger.ms: 0, group.protocol: consumer}
scenarios:
  calm: {topic: bench, rate: 1000, duration: 1s}
  load: {topic: bench, rate: 1000, duration: 1s, startTime: 1s}
  reader: {topic: bench, action: consume, vus: 1, duration: 1s, startTime: 1s}
thresholds:
  kafka_produce_duration{scenario:calm}: [min>0]
  kafka_produce_duration{scenario:load}: [min>0]
