# The defaults give three nodes without TLS or authentication. See values-production.yaml and
# docs/operating/kubernetes.md. The chart creates no Secrets: naming an existing one turns its feature on.

# Number of nodes. Three tolerate one failure.
replicaCount: 3
# Pods whose nodes have been decommissioned. An upgrade that would remove any other pod fails.
decommissioned: []

# Name of the StatefulSet and the client Service. Default: the release name.
fullnameOverride: ""
clusterDomain: cluster.local
# Address on which nodes listen; "::" for an IPv6 cluster.
bindAddress: 0.0.0.0

image:
  repository: sprawl
  # Default: the chart's appVersion.
  tag: ""
  # sha256:…; takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Keys of the node's configuration file (docs/reference/configuration.md), such as
# `memory_max_size: 1GiB`. A change restarts the pods. Pass secrets through extraEnv.
config: {}
# More variables, such as OTEL_*. Values may use $(POD_NAME), $(POD_NAMESPACE) and $(POD_IP).
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []

# Containers that run beside each node, such as a log shipper or a database proxy.
sidecars: []

# One volume per node. Kubernetes does not allow changes here after the installation.
persistence:
  size: 10Gi
  # Default: the cluster's default class. "-" selects volumes without a class.
  storageClass: ""
  annotations: {}

# The memory limit is the node's --memory-limit. A CPU limit sets its number of threads.
resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 1Gi

# TLS for the clients of all protocols.
tls:
  # Secret with tls.crt and tls.key.
  secretName: ""
  # Key of the CA in that Secret, for `helm test` and Prometheus; "" for a public CA.
  caKey: ca.crt
  # Name in the certificate that `helm test` and Prometheus use. Default: NAME.NAMESPACE.svc.
  serverName: ""
  # "optional" also serves plain connections, while clients move to TLS.
  mode: required
  # Secret with ca.crt, the CAs of client certificates. Turns on mutual TLS.
  clientCaSecretName: ""
  # "optional" also accepts clients without a certificate.
  clientAuth: required
  # Secret with tls.crt and tls.key: the client certificate of `helm test` and Prometheus.
  clientSecretName: ""

# Mutual TLS between nodes. Needs clusterKey.
peerTls:
  # Secret with tls.crt, tls.key and ca.crt. Use a CA that issues no client certificates.
  secretName: ""
  # "accept" and "prefer" are the steps of moving a running cluster to TLS.
  mode: required

# The key that admits nodes to the cluster and encrypts gossip.
clusterKey:
  secretName: ""
  key: cluster.key

# The admin token, which turns authentication on. Needs peerTls.
auth:
  secretName: ""
  key: admin.token

# Lets everyone in. Needed to expose a cluster without authentication outside Kubernetes, and to
# turn authentication off again.
authDisabled: false

# The root keys for encryption at rest, which cannot be turned off again.
encryption:
  secretName: ""
  key: root.key

connectors:
  # The destinations that connectors may reach, each HOST:PORT.
  allow: []
  # Secret whose keys are the secrets that connectors and mirrors may name.
  secretName: ""

# The object store. Naming an existing bucket turns it on.
s3:
  bucket: ""
  region: ""
  # Default: Amazon S3.
  endpoint: ""
  # Folder of the bucket, such as team/prod. To change it, copy the objects first.
  prefix: ""
  # path, virtual (the bucket is in the host name), or auto. Default: auto.
  addressing: ""
  # Secret with the keys. Default: the AWS credential chain; see serviceAccount.annotations.
  secretName: ""
  accessKeyKey: accessKey
  secretKeyKey: secretKey

kafka:
  enabled: false
  # HOST or HOST:PORT at which clients reach one node, such as $(POD_NAME).kafka.example.com.
  # Default: the pod's name in the headless Service, which resolves only inside Kubernetes.
  advertisedAddress: ""
  # Further listeners; see docs/operating/kafka-listeners.md.
  listeners: []
  # One Service per pod, named like the pod, for clients outside Kubernetes.
  podServices:
    enabled: false
    type: LoadBalancer
    # $(POD_NAME) in a value is replaced.
    annotations: {}
    loadBalancerSourceRanges: []

# MQTT over TCP, TLS and WebSocket, on port 1883. Further options, such as mqtt_rules, go in `config`.
mqtt:
  enabled: false

# The gRPC API, on port 9090.
grpc:
  enabled: false

# The client Service.
service:
  type: ClusterIP
  annotations: {}
  loadBalancerSourceRanges: []

# An Ingress for the HTTP API and the console. Naming a host turns it on.
ingress:
  host: ""
  # Default: the cluster's default class.
  className: ""
  # Secret with the certificate that the ingress controller serves.
  tlsSecretName: ""
  annotations: {}

networkPolicy:
  # Admits only the release's own pods to the peer port.
  enabled: false
  # Peers that may use the ports for clients, including Prometheus. Default: all.
  clients: []

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  labels: {}
  interval: 15s
  scrapeTimeout: 10s
  # Secret with an API token that has the role `monitor`.
  tokenSecretName: ""
  tokenKey: token
  relabelings: []
  metricRelabelings: []

zone:
  # Pod field that becomes the node's --zone. Kubernetes 1.35 and later copy this label from the
  # machine. If the field is empty, the node has no zone.
  fieldPath: metadata.labels['topology.kubernetes.io/zone']

# Even spreading of pods: "required", "preferred" or "none".
spread:
  zones: preferred
  hosts: preferred
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""

# A pod counts as unavailable until its node has caught up and repaired its replicas.
podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

updateStrategy:
  type: RollingUpdate
# Allow an upgrade while some pods are not ready. It can stop a second node.
upgradeWhileUnready: false
# Extra time between a restarted node becoming ready and a rolling update stopping the next one.
minReadySeconds: 10
# Time for Services to drop a pod before its node stops accepting connections.
shutdownDelaySeconds: 5
terminationGracePeriodSeconds: 60

# A node serves no probes while it replays its log or migrates its data. This allows 30 minutes.
startupProbe:
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 900
livenessProbe:
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  periodSeconds: 3
  timeoutSeconds: 3
  failureThreshold: 3

# Nodes do not use the Kubernetes API. The account exists for cloud identities.
serviceAccount:
  create: true
  # Default: the name of the StatefulSet, or "default" without `create`.
  name: ""
  annotations: {}

podLabels: {}
podAnnotations: {}

# These meet the "restricted" Pod Security Standard.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
