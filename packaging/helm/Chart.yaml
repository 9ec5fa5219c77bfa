apiVersion: v2
name: ottla
description: A cluster compatible with Apache Kafka, without a JVM
type: application
version: 0.1.3
appVersion: 0.1.3
kubeVersion: ">=1.25.0-0"
