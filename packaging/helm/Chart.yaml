apiVersion: v2
name: ottla
description: A cluster compatible with Apache Kafka, without a JVM
type: application
version: 0.1.2
appVersion: 0.1.2
kubeVersion: ">=1.25.0-0"
