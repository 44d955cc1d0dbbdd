{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "sprawl.name" . | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "sprawl.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "sprawl.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "sprawl.selectorLabels" . | nindent 14 }}
    - ports:
        - {port: 9070, protocol: TCP}
        {{- if .Values.kafka.enabled }}
        - {port: 9092, protocol: TCP}
        {{- end }}
        {{- range .Values.kafka.listeners }}
        - {port: {{ .port }}, protocol: TCP}
        {{- end }}
        {{- if .Values.mqtt.enabled }}
        - {port: 1883, protocol: TCP}
        {{- end }}
        {{- if .Values.grpc.enabled }}
        - {port: 9090, protocol: TCP}
        {{- end }}
      {{- with .Values.networkPolicy.clients }}
      from:
        - podSelector:
            matchLabels: {{- include "sprawl.testLabels" $ | nindent 14 }}
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
