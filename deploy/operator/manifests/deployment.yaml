apiVersion: apps/v1
kind: Deployment
metadata:
  name: sprawl-operator
  namespace: sprawl-system
  labels:
    app.kubernetes.io/name: sprawl-operator
spec:
  # There is no leader election, so the old pod stops before the new one starts.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: sprawl-operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: sprawl-operator
    spec:
      serviceAccountName: sprawl-operator
      enableServiceLinks: false
      securityContext:
        # The user comes from the image, or from the platform, as on OpenShift.
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: operator
          image: sprawl-operator:0.3.0
          args: [run, "--listen=0.0.0.0:8080"]
          ports:
            - name: metrics
              containerPort: 8080
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
          resources:
            requests:
              cpu: 50m
              memory: 64Mi
            limits:
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
