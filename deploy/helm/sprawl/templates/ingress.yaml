{{- /* After `helm upgrade --reuse-values` from an older chart, the key is missing. */}}
{{- $ingress := .Values.ingress | default (dict) }}
{{- if $ingress.host }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "sprawl.name" . | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "sprawl.labels" . | nindent 4 }}
  {{- with $ingress.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tlsSecretName }}
  tls:
    - {hosts: [{{ quote $ingress.host }}], secretName: {{ quote . }}}
  {{- end }}
  rules:
    - host: {{ quote $ingress.host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: {{ include "sprawl.name" . | quote }}, port: {name: http}}
{{- end }}
