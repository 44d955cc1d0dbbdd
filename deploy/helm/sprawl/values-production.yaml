# Three nodes in three zones, with TLS, authentication, encryption at rest and monitoring.
# Create the Secrets first, as docs/operating/kubernetes.md shows, and install the Prometheus Operator.
# Also set image.repository, persistence.storageClass and s3.bucket.

replicaCount: 3

persistence:
  size: 200Gi

resources:
  requests:
    cpu: "4"
    memory: 8Gi
  limits:
    memory: 8Gi

config:
  log_format: json
  memory_max_size: 1GiB
  # Without a CPU limit, the default is one shard for each CPU of the machine.
  shards: 4

tls:
  secretName: sprawl-tls
peerTls:
  secretName: sprawl-peer-tls
clusterKey:
  secretName: sprawl-keys
auth:
  secretName: sprawl-keys
encryption:
  secretName: sprawl-keys

kafka:
  enabled: true

networkPolicy:
  enabled: true

serviceMonitor:
  enabled: true
  tokenSecretName: sprawl-monitor

spread:
  zones: required
  hosts: required

minReadySeconds: 60
