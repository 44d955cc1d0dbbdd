{{- $services := .Values.kafka.podServices }}
{{- if $services.enabled }}
{{- range until (int .Values.replicaCount) }}
{{- $pod := printf "%s-%d" (include "sprawl.name" $) . }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "sprawl.labels" $ | nindent 4 }}
    app.kubernetes.io/component: kafka
  {{- with $services.annotations }}
  annotations: {{- toYaml . | replace "$(POD_NAME)" $pod | nindent 4 }}
  {{- end }}
spec:
  {{- include "sprawl.serviceType" $services | nindent 2 }}
  # A node that is not ready may already lead partitions.
  publishNotReadyAddresses: true
  selector:
    {{- include "sprawl.selectorLabels" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
{{- end }}
{{- end }}
{{- range $listener := .Values.kafka.listeners }}
{{- $services := .podServices }}
{{- if $services }}
{{- range $ordinal := until (int $.Values.replicaCount) }}
{{- $pod := printf "%s-%d" (include "sprawl.name" $) . }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-{{ $listener.name }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "sprawl.labels" $ | nindent 4 }}
    app.kubernetes.io/component: kafka
  {{- with $services.annotations }}
  annotations:
    {{- range $key, $text := . }}
    {{- $named := replace "$(POD_NAME)" $pod $text }}
    {{ quote $key }}: {{ replace "$(POD_INDEX)" (toString $ordinal) $named | quote }}
    {{- end }}
  {{- end }}
spec:
  {{- include "sprawl.serviceType" $services | nindent 2 }}
  # A node that is not ready may already lead partitions.
  publishNotReadyAddresses: true
  selector:
    {{- include "sprawl.selectorLabels" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - name: kafka
      port: {{ $listener.port }}
      targetPort: kafka-{{ $listener.name }}
      {{- if $services.firstNodePort }}
      nodePort: {{ add $services.firstNodePort $ordinal }}
      {{- end }}
{{- end }}
{{- end }}
{{- end }}
