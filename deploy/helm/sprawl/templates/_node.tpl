{{/*
The seeds: the first three pods, and the headless Service.

An empty node bootstraps only if every seed responds and has no cluster. The pod names make it wait
for pods that are not running, and the Service adds all later pods that are. The list is the same
for three or more replicas, so scaling restarts no pod.
*/}}
{{- define "sprawl.seeds" -}}
{{- range until (int (min 3 .Values.replicaCount)) -}}
{{ include "sprawl.name" $ }}-{{ . }}.{{ include "sprawl.headlessHost" $ }}:7946,
{{- end -}}
{{ include "sprawl.headlessHost" . }}:7946
{{- end }}

{{/* The node's flags, as a YAML map. */}}
{{- define "sprawl.flags" -}}
config: /etc/sprawl/config/sprawl.toml
data-dir: /var/lib/sprawl
node-id: $(POD_NAME)
bind-addr: {{ quote .Values.bindAddress }}
{{- if ne .Values.bindAddress "0.0.0.0" }}
# The image of 0.3.0 sets SPRAWL_HTTP_ADDR to 0.0.0.0, which would override the bind address.
http-addr: {{ quote .Values.bindAddress }}
{{- end }}
bind-port: "7946"
http-port: "9070"
health-port: "9071"
# A node resolves this address only once, and DNS may still have the IP of the previous pod.
advertise-addr: $(POD_IP)
seeds: {{ include "sprawl.seeds" . | quote }}
{{- if .Values.kafka.enabled }}
{{- $podHost := printf "$(POD_NAME).%s" (include "sprawl.headlessHost" .) }}
kafka-port: "9092"
kafka-advertise-addr: {{ .Values.kafka.advertisedAddress | default $podHost | quote }}
{{- end }}
{{- $listeners := list }}
{{- range .Values.kafka.listeners }}
{{- $host := .advertisedAddress | default (print "$(POD_NAME)." (include "sprawl.headlessHost" $)) }}
{{- $url := printf "%s://:%d?advertise=%s" .name (int .port) $host }}
{{- $dir := print "/etc/sprawl/kafka-" .name }}
{{- with .tls }}{{ $url = print $url "&tls=" . }}{{ end }}
{{- with .auth }}{{ $url = print $url "&auth=" (join "+" .) }}{{ end }}
{{- if .tlsSecretName }}{{ $url = print $url "&cert=" $dir "/tls.crt&key=" $dir "/tls.key" }}{{ end }}
{{- if .clientCaSecretName }}{{ $url = print $url "&client-ca=" $dir "-ca/ca.crt" }}{{ end }}
{{- $listeners = append $listeners $url }}
{{- end }}
{{- with $listeners }}
kafka-listeners: {{ join "," . | quote }}
{{- end }}
{{- if .Values.mqtt.enabled }}
mqtt-port: "1883"
{{- end }}
{{- if .Values.grpc.enabled }}
grpc-port: "9090"
{{- end }}
{{- if .Values.tls.secretName }}
tls-cert: /etc/sprawl/tls/tls.crt
tls-key: /etc/sprawl/tls/tls.key
tls-mode: {{ .Values.tls.mode }}
{{- end }}
{{- if .Values.tls.clientCaSecretName }}
tls-client-ca: /etc/sprawl/client-ca/ca.crt
tls-client-auth: {{ .Values.tls.clientAuth }}
{{- end }}
{{- if .Values.peerTls.secretName }}
peer-tls-cert: /etc/sprawl/peer-tls/tls.crt
peer-tls-key: /etc/sprawl/peer-tls/tls.key
peer-tls-ca: /etc/sprawl/peer-tls/ca.crt
peer-tls-mode: {{ .Values.peerTls.mode }}
{{- end }}
{{- if .Values.clusterKey.secretName }}
cluster-key-file: /etc/sprawl/cluster-key/{{ .Values.clusterKey.key }}
{{- end }}
{{- if .Values.auth.secretName }}
admin-token-file: /etc/sprawl/auth/{{ .Values.auth.key }}
{{- end }}
{{- if .Values.encryption.secretName }}
encryption-key-file: /etc/sprawl/encryption/{{ .Values.encryption.key }}
{{- end }}
{{- with .Values.connectors.allow }}
connector-allow: {{ join "," . | quote }}
{{- end }}
{{- if .Values.connectors.secretName }}
connector-secrets-dir: /etc/sprawl/connectors
{{- end }}
{{- if .Values.s3.bucket }}
storage-type: s3
{{- range $field := list "bucket" "region" "endpoint" "prefix" "addressing" }}
{{- with get $.Values.s3 $field }}
s3-{{ $field }}: {{ quote . }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "sprawl.env" -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
{{- if .Values.kafka.listeners }}
- name: POD_INDEX
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
{{- end }}
{{- with .Values.zone.fieldPath }}
# The node ignores an empty variable, but would reject an empty flag.
- name: SPRAWL_ZONE
  valueFrom: {fieldRef: {fieldPath: {{ quote . }}}}
{{- end }}
{{- $cpu := ((.Values.resources).requests).cpu }}
{{- if or ((.Values.resources).limits).cpu (hasKey (.Values.config | default dict) "cpu_allowance") }}
{{- $cpu = "" }}
{{- end }}
{{- range .Values.extraEnv }}
{{- if eq .name "SPRAWL_CPU_ALLOWANCE" }}{{ $cpu = "" }}{{ end }}
{{- end }}
{{- with $cpu }}
- name: SPRAWL_CPU_ALLOWANCE
  value: {{ quote . }}
{{- end }}
{{- if .Values.authDisabled }}
# A variable, because an older image would reject the flag.
- name: SPRAWL_NO_AUTHENTICATION
  value: "true"
{{- end }}
{{- $s3 := .Values.s3 }}
{{- if $s3.secretName }}
- name: MINIO_ACCESS_KEY
  valueFrom: {secretKeyRef: {name: {{ quote $s3.secretName }}, key: {{ quote $s3.accessKeyKey }}}}
- name: MINIO_SECRET_KEY
  valueFrom: {secretKeyRef: {name: {{ quote $s3.secretName }}, key: {{ quote $s3.secretKeyKey }}}}
{{- end }}
{{- with .Values.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/*
The Secrets that a node mounts, as a YAML list of arguments for "sprawl.secretVolume". Each is a
directory, /etc/sprawl/NAME, because a subPath mount would not receive renewed files.
*/}}
{{- define "sprawl.secrets" -}}
{{- with .Values.tls.secretName }}
- {name: tls, secret: {{ quote . }}, keys: [tls.crt, tls.key]}
{{- end }}
{{- with .Values.tls.clientCaSecretName }}
- {name: client-ca, secret: {{ quote . }}, keys: [ca.crt]}
{{- end }}
{{- with .Values.peerTls.secretName }}
- {name: peer-tls, secret: {{ quote . }}, keys: [tls.crt, tls.key, ca.crt]}
{{- end }}
{{- range .Values.kafka.listeners }}
{{- if .tlsSecretName }}
- {name: kafka-{{ .name }}, secret: {{ quote .tlsSecretName }}, keys: [tls.crt, tls.key]}
{{- end }}
{{- if .clientCaSecretName }}
- {name: kafka-{{ .name }}-ca, secret: {{ quote .clientCaSecretName }}, keys: [ca.crt]}
{{- end }}
{{- end }}
{{- with .Values.connectors.secretName }}
- {name: connectors, secret: {{ quote . }}, keys: []}
{{- end }}
{{- range $name := list "clusterKey" "auth" "encryption" }}
{{- $value := get $.Values $name }}
{{- with $value.secretName }}
- {name: {{ kebabcase $name }}, secret: {{ quote . }}, keys: [{{ quote $value.key }}]}
{{- end }}
{{- end }}
{{- end }}

{{/* The configuration file. It uses toJson because toToml writes 4 as 4.0. */}}
{{- define "sprawl.configFile" -}}
# Generated from the chart's `config` value.
{{- range $key, $value := .Values.config }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
