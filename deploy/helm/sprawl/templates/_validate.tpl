{{/* Rejects combinations of values. values.schema.json checks each value by itself. */}}
{{- define "sprawl.validate" -}}
{{- $name := include "sprawl.name" . }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) }}
  {{- $rule := "use at most 52 lower-case letters, digits and dashes, starting with a letter" }}
  {{- fail (printf "%q cannot name a StatefulSet; %s, or set fullnameOverride" $name $rule) }}
{{- end }}
{{- if ge (int .Values.shutdownDelaySeconds) (int .Values.terminationGracePeriodSeconds) }}
  {{- fail "terminationGracePeriodSeconds must be greater than shutdownDelaySeconds" }}
{{- end }}
{{- if and (or .Values.s3.secretName .Values.s3.endpoint .Values.s3.prefix) (not .Values.s3.bucket) }}
  {{- fail "s3.secretName, s3.endpoint and s3.prefix need s3.bucket" }}
{{- end }}
{{- with .Values.ingress }}
  {{- if and (or .className .tlsSecretName .annotations) (not .host) }}
    {{- fail "ingress.className, ingress.tlsSecretName and ingress.annotations need ingress.host" }}
  {{- end }}
{{- end }}
{{- include "sprawl.validateSecurity" . }}
{{- include "sprawl.validateKafka" .Values.kafka }}
{{- include "sprawl.validateKafkaListeners" . }}
{{- include "sprawl.validateExposure" . }}
{{- include "sprawl.validateConfig" . }}
{{- include "sprawl.validateScaling" . }}
{{- include "sprawl.validateReadiness" . }}
{{- end }}

{{- define "sprawl.validateSecurity" -}}
{{- $tls := .Values.tls }}
{{- if and .Values.auth.secretName .Values.authDisabled }}
  {{- fail "authDisabled excludes auth.secretName" }}
{{- end }}
{{- if and .Values.auth.secretName (not .Values.peerTls.secretName) }}
  {{- fail "auth.secretName needs peerTls.secretName, because nodes trust each other fully" }}
{{- end }}
{{- if and .Values.peerTls.secretName (not .Values.clusterKey.secretName) }}
  {{- fail "peerTls.secretName needs clusterKey.secretName" }}
{{- end }}
{{- if and (or $tls.clientCaSecretName $tls.serverName) (not $tls.secretName) }}
  {{- fail "tls.clientCaSecretName and tls.serverName need tls.secretName" }}
{{- end }}
{{- if and $tls.clientSecretName (not $tls.clientCaSecretName) }}
  {{- fail "tls.clientSecretName needs tls.clientCaSecretName" }}
{{- end }}
{{- if and $tls.clientCaSecretName (eq $tls.clientAuth "required") }}
  {{- if eq $tls.mode "optional" }}
    {{- fail "tls.mode=optional needs tls.clientAuth=optional" }}
  {{- end }}
  {{- if not $tls.clientSecretName }}
    {{- fail "tls.clientAuth=required needs tls.clientSecretName for helm test and Prometheus" }}
  {{- end }}
{{- end }}
{{- $monitor := .Values.serviceMonitor }}
{{- $hasCredential := or $monitor.tokenSecretName $tls.clientSecretName }}
{{- if and $monitor.enabled .Values.auth.secretName (not $hasCredential) }}
  {{- fail "with authentication, serviceMonitor.enabled needs serviceMonitor.tokenSecretName" }}
{{- end }}
{{- end }}

{{- define "sprawl.validateKafka" -}}
{{- if and (or .podServices.enabled .advertisedAddress) (not .enabled) }}
  {{- fail "kafka.podServices and kafka.advertisedAddress need kafka.enabled" }}
{{- end }}
{{- if and .podServices.enabled (not .advertisedAddress) }}
  {{- fail "kafka.podServices needs kafka.advertisedAddress, which leads clients to the Services" }}
{{- end }}
{{- if and .advertisedAddress (not (contains "$(" .advertisedAddress)) }}
  {{- fail "kafka.advertisedAddress must differ between pods; use $(POD_NAME) in it" }}
{{- end }}
{{- end }}

{{- define "sprawl.validateKafkaListeners" -}}
{{- $taken := list "kafka" 1883 7946 9070 9071 9090 9092 }}
{{- $lastPod := printf "%s-%d" (include "sprawl.name" .) (sub (int .Values.replicaCount) 1) }}
{{- range .Values.kafka.listeners }}
  {{- $prefix := printf "Kafka listener %s: " .name }}
  {{- $tls := .tls | default "" }}
  {{- $auth := .auth | default (list) }}
  {{- if or (has .name $taken) (has (int .port) $taken) }}
    {{- fail (print $prefix "its name or port is taken") }}
  {{- end }}
  {{- $taken = concat $taken (list .name (int .port)) }}
  {{- if and $tls .tlsSecretName }}
    {{- fail (print $prefix "tls excludes tlsSecretName") }}
  {{- end }}
  {{- if and (eq $tls "node") (not $.Values.tls.secretName) }}
    {{- fail (print $prefix "the node's TLS needs tls.secretName") }}
  {{- end }}
  {{- if and .clientCaSecretName (not .tlsSecretName) }}
    {{- fail (print $prefix "clientCaSecretName needs tlsSecretName") }}
  {{- end }}
  {{- if and (has "none" $auth) (gt (len $auth) 1) }}
    {{- fail (print $prefix "auth none excludes other methods") }}
  {{- end }}
  {{- $inheritsCa := and $.Values.tls.clientCaSecretName (ne $tls "off") (not .tlsSecretName) }}
  {{- if and (has "certificate" $auth) (not .clientCaSecretName) (not $inheritsCa) }}
    {{- fail (print $prefix "auth certificate needs clientCaSecretName") }}
  {{- end }}
  {{- if and $auth (not (has "none" $auth)) (not $.Values.auth.secretName) }}
    {{- fail (print $prefix "auth needs auth.secretName") }}
  {{- end }}
  {{- if and .podServices (not .advertisedAddress) }}
    {{- fail (print $prefix "podServices needs advertisedAddress") }}
  {{- end }}
  {{- if and .podServices (gt (len (print $lastPod "-" .name)) 63) }}
    {{- fail (print $prefix "the names of its Services exceed 63 characters; shorten its name") }}
  {{- end }}
  {{- with .podServices }}
    {{- if and .firstNodePort (eq .type "ClusterIP") }}
      {{- fail (print $prefix "firstNodePort needs the type NodePort or LoadBalancer") }}
    {{- end }}
    {{- if and .loadBalancerSourceRanges (ne .type "LoadBalancer") }}
      {{- fail (print $prefix "loadBalancerSourceRanges needs the type LoadBalancer") }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Rejects a way in from outside Kubernetes that asks for no credential, unless it is meant. */}}
{{- define "sprawl.validateExposure" -}}
{{- if not (or .Values.auth.secretName .Values.authDisabled) }}
  {{- $tls := .Values.tls }}
  {{- $needsCertificate := and $tls.clientCaSecretName (eq $tls.clientAuth "required") }}
  {{- $exposed := list }}
  {{- if not $needsCertificate }}
    {{- if (.Values.ingress).host }}
      {{- $exposed = append $exposed "ingress.host" }}
    {{- end }}
    {{- if ne .Values.service.type "ClusterIP" }}
      {{- $exposed = append $exposed "service.type" }}
    {{- end }}
    {{- $services := .Values.kafka.podServices }}
    {{- if and $services.enabled (ne $services.type "ClusterIP") }}
      {{- $exposed = append $exposed "kafka.podServices" }}
    {{- end }}
  {{- end }}
  {{- range .Values.kafka.listeners }}
    {{- $hasNodeTls := and (ne (.tls | default "") "off") (not .tlsSecretName) }}
    {{- $isGuarded := or .clientCaSecretName (and $hasNodeTls $needsCertificate) }}
    {{- if and .podServices (ne (.podServices).type "ClusterIP") (not $isGuarded) }}
      {{- $exposed = append $exposed (print "Kafka listener " .name) }}
    {{- end }}
  {{- end }}
  {{- with $exposed }}
    {{- $remedy := "set auth.secretName, or authDisabled=true to let everyone in" }}
    {{- fail (printf "%s would expose nodes without authentication; %s" (first .) $remedy) }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "sprawl.validateConfig" -}}
{{- $secret := "^(admin_token|cluster_key|s3_(access|secret)_key|ldap_bind_password)$" }}
{{- $fixed := "config|data_dir|node_id|seeds|found|zone|(bind|advertise|http|health)_(addr|port)" }}
{{- $files := "(peer_)?tls_.*|(cluster_key|admin_token|encryption_key)_file|connector_.*" }}
{{- $listeners := "(kafka|mqtt|grpc)_port|kafka_(advertise_addr|listeners)" }}
{{- $managed := printf "^(%s|%s|%s|s3_.*|no_authentication)$" $fixed $files $listeners }}
{{- range $key, $_ := .Values.config }}
  {{- if or (regexMatch $secret $key) (eq $key "advice_webhook") }}
    {{- fail (printf "config.%s is a secret; pass it in a Secret, not in the ConfigMap" $key) }}
  {{- end }}
  {{- if or (regexMatch $managed $key) (and (eq $key "storage_type") $.Values.s3.bucket) }}
    {{- fail (printf "config.%s is managed by the chart; see values.yaml" $key) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Rejects the removal of pods that may still hold replicas or Raft votes. */}}
{{- define "sprawl.validateScaling" -}}
{{- $name := include "sprawl.name" . }}
{{- $wanted := int .Values.replicaCount }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- range untilStep $wanted (int (dig "spec" "replicas" 0 $installed)) 1 }}
  {{- $pod := printf "%s-%d" $name . }}
  {{- if not (has $pod $.Values.decommissioned) }}
    {{- $remedy := printf "run `sprawlctl cluster decommission %s`, wait until it has left" $pod }}
    {{- fail (printf "scaling down removes %s; %s, and add it to `decommissioned`" $pod $remedy) }}
  {{- end }}
{{- end }}
{{- range until $wanted }}
  {{- $pod := printf "%s-%d" $name . }}
  {{- if has $pod $.Values.decommissioned }}
    {{- $remedy := printf "delete the claim data-%s, and remove the pod from the list" $pod }}
    {{- fail (printf "replicaCount includes %s, which is in `decommissioned`; %s" $pod $remedy) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Rejects an upgrade while a node is down, because Kubernetes would stop a second one. */}}
{{- define "sprawl.validateReadiness" -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "sprawl.name" .) }}
{{- $ready := int (dig "status" "readyReplicas" 0 $installed) }}
{{- $needed := int (min (dig "spec" "replicas" 0 $installed) .Values.replicaCount) }}
{{- if and (gt $ready 0) (lt $ready $needed) (not .Values.upgradeWhileUnready) }}
  {{- $remedy := "wait for them, or set upgradeWhileUnready=true if this upgrade repairs them" }}
  {{- fail (printf "only %d of %d pods are ready; %s" $ready $needed $remedy) }}
{{- end }}
{{- end }}
