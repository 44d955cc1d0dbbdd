apiVersion: v2
name: sprawl
description: A distributed publish/subscribe broker with HTTP, gRPC, Kafka and MQTT APIs
type: application
version: 0.3.0
appVersion: "0.3.0"
kubeVersion: ">=1.30.0-0"
keywords: [messaging, pubsub, kafka, mqtt, grpc]
