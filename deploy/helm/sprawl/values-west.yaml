# The cluster "west" of a pair that mirror each other. Use it after values-production.yaml; see
# "Two clusters" in docs/operating/kubernetes.md.

service:
  # The other cluster's nodes read from this address, which must be in the TLS certificate.
  type: LoadBalancer
  # Replace this with the addresses of the nodes of "east", and of outside clients.
  loadBalancerSourceRanges: [192.0.2.0/24]

connectors:
  # Its key mirror-east holds a token of the cluster "east".
  secretName: sprawl-mirror-east

serviceMonitor:
  # Keeps the series and alerts of the two clusters apart in a shared Prometheus.
  relabelings:
    - {targetLabel: job, replacement: sprawl-west}
