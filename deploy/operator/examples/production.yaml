apiVersion: sprawl.dev/v1alpha1
kind: SprawlCluster
metadata:
  name: production
spec:
  replicas: 3
  image: sprawl:0.3.0
  storage:
    size: 200Gi
    storageClassName: fast
    scaleDownPolicy: Delete
  resources:
    requests:
      cpu: 4
      memory: 8Gi
    limits:
      memory: 8Gi
  tls:
    secretName: production-tls
  peerTls:
    secretName: production-peer-tls
  adminTokenSecretRef:
    name: production-admin
    key: token
  s3:
    bucket: messages
    region: eu-west-1
    credentialsSecretName: production-s3
  kafka:
    enabled: true
  autoscaling:
    minReplicas: 3
    maxReplicas: 9
    nodeMonthlyCost: 250
    maxMonthlyCost: 1500
  env:
    - name: SPRAWL_LOG_FORMAT
      value: json
