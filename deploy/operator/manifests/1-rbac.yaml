apiVersion: v1
kind: ServiceAccount
metadata:
  name: sprawl-operator
  namespace: sprawl-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sprawl-operator
rules:
  # Patches of the resources themselves change only finalizers.
  - apiGroups: [sprawl.dev]
    resources: [sprawlclusters, sprawltopics, sprawlusers]
    verbs: [get, list, watch, patch]
  - apiGroups: [sprawl.dev]
    resources: [sprawlmirrors]
    verbs: [get, list, watch]
  - apiGroups: [sprawl.dev]
    resources:
      [sprawlclusters/status, sprawltopics/status, sprawlusers/status, sprawlmirrors/status]
    verbs: [patch]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [networking.k8s.io]
    resources: [ingresses]
    verbs: [get, create, patch, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, create, patch]
  - apiGroups: [""]
    resources: [configmaps, secrets]
    verbs: [get, create, patch]
  # The operator deletes only its own services of former pods and Kafka listeners.
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, create, patch, delete]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch, delete]
  - apiGroups: [""]
    resources: [pods/eviction]
    verbs: [create]
  # Without `delete`, the operator cannot delete a volume, whatever a policy says.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [list, create, patch, delete]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sprawl-operator
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: sprawl-operator
subjects:
  - kind: ServiceAccount
    name: sprawl-operator
    namespace: sprawl-system
