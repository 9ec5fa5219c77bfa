# A controller and two brokers without CLUSTER_ID, with one listener among containers and one for the host.
x-all: &all
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@controller:9093
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,INSIDE:PLAINTEXT,HOST:PLAINTEXT
  KAFKA_DEFAULT_REPLICATION_FACTOR: 2
  KAFKA_HEAP_OPTS: -Xmx512m
services:
  controller:
    image: ottla
    environment:
      <<: *all
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: controller
      KAFKA_LISTENERS: CONTROLLER://:9093
  one:
    image: ottla
    environment:
      <<: *all
      KAFKA_NODE_ID: 2
      KAFKA_PROCESS_ROLES: broker
      KAFKA_ADVERTISED_LISTENERS: INSIDE://one:19092,HOST://localhost:9092
      KAFKA_LOG_DIRS: /tmp/kraft-combined-logs
    healthcheck:
      test: nc -z localhost 9092
  two:
    image: ottla
    environment:
      <<: *all
      KAFKA_NODE_ID: 3
      KAFKA_PROCESS_ROLES: broker
      KAFKA_LISTENERS: INSIDE://:19092,HOST://:9092
      KAFKA_ADVERTISED_LISTENERS: INSIDE://two:19092,HOST://localhost:9192
    healthcheck:
      test: echo a | /opt/kafka/bin/kafka-console-producer.sh --bootstrap-server one:19092 --topic t
