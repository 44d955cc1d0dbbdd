apiVersion: sprawl.dev/v1alpha1
kind: SprawlCluster
metadata:
  name: demo
spec:
  replicas: 3
  image: sprawl:0.3.0
  storage:
    size: 10Gi
  resources:
    requests:
      cpu: 500m
      memory: 1Gi
    limits:
      memory: 1Gi
