apiVersion: v2
name: ottla
description: A cluster for Apache Kafka's clients, without a JVM
type: application
version: 0.1.1
appVersion: 0.1.1
kubeVersion: ">=1.25.0-0"
