{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "sprawl.name" . | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "sprawl.labels" . | nindent 4 }}
spec:
  # Unready nodes still vote and replicate, so unhealthyPodEvictionPolicy must not be AlwaysAllow.
  maxUnavailable: {{ .Values.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{- include "sprawl.selectorLabels" . | nindent 6 }}
{{- end }}
