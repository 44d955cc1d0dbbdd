{{- include "sprawl.validate" . }}
{{- $secrets := include "sprawl.secrets" . | fromYamlArray }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "sprawl.name" . | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "sprawl.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ include "sprawl.name" . }}-headless
  # No node is ready before a majority runs, so the pods must start together.
  podManagementPolicy: Parallel
  updateStrategy: {{- toYaml .Values.updateStrategy | nindent 4 }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- include "sprawl.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "sprawl.selectorLabels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        checksum/config: {{ include "sprawl.configFile" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "sprawl.podSettings" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if or (ne .Values.spread.zones "none") (ne .Values.spread.hosts "none") }}
      topologySpreadConstraints:
        {{- $keys := dict "zones" "topology.kubernetes.io/zone" "hosts" "kubernetes.io/hostname" }}
        {{- $actions := dict "required" "DoNotSchedule" "preferred" "ScheduleAnyway" }}
        {{- range $domain, $key := $keys }}
        {{- with get $actions (get $.Values.spread $domain) }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ . }}
          labelSelector:
            matchLabels: {{- include "sprawl.selectorLabels" $ | nindent 14 }}
          # Machines that the pod cannot use do not count as empty domains.
          nodeTaintsPolicy: Honor
        {{- end }}
        {{- end }}
      {{- end }}
      {{- with .Values.sidecars }}
      # In this form, sidecars start before the node and stop after its controlled shutdown.
      initContainers:
        {{- range . }}
        - {{- set (deepCopy .) "restartPolicy" "Always" | toYaml | nindent 10 }}
        {{- end }}
      {{- end }}
      containers:
        - name: sprawl
          image: {{ include "sprawl.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            {{- range $flag, $value := include "sprawl.flags" . | fromYaml }}
            - {{ printf "--%s=%s" $flag $value | quote }}
            {{- end }}
          env: {{- include "sprawl.env" . | nindent 12 }}
          {{- with .Values.extraEnvFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: peer, containerPort: 7946, protocol: TCP}
            - {name: peer-udp, containerPort: 7946, protocol: UDP}
            - {name: http, containerPort: 9070, protocol: TCP}
            - {name: health, containerPort: 9071, protocol: TCP}
            {{- if .Values.kafka.enabled }}
            - {name: kafka, containerPort: 9092, protocol: TCP}
            {{- end }}
            {{- range .Values.kafka.listeners }}
            - {name: kafka-{{ .name }}, containerPort: {{ .port }}, protocol: TCP}
            {{- end }}
            {{- if .Values.mqtt.enabled }}
            - {name: mqtt, containerPort: 1883, protocol: TCP}
            {{- end }}
            {{- if .Values.grpc.enabled }}
            - {name: grpc, containerPort: 9090, protocol: TCP}
            {{- end }}
          {{- $probes := dict "startupProbe" "live" "livenessProbe" "live" }}
          {{- range $probe, $path := set $probes "readinessProbe" "ready" }}
          {{ $probe }}:
            httpGet: {path: /health/{{ $path }}, port: health}
            {{- with get $.Values $probe }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- end }}
          {{- with int .Values.shutdownDelaySeconds }}
          lifecycle:
            preStop: {sleep: {seconds: {{ . }}}}
          {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/sprawl}
            - {name: config, mountPath: /etc/sprawl/config, readOnly: true}
            {{- range $secrets }}
            - {name: {{ .name }}, mountPath: /etc/sprawl/{{ .name }}, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ include "sprawl.name" . }}-config}
        {{- range $secrets }}
        {{- include "sprawl.secretVolume" . | nindent 8 }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        # These labels are immutable, so they hold no version.
        labels: {{- include "sprawl.selectorLabels" . | nindent 10 }}
        {{- with .Values.persistence.annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ ternary "" . (eq . "-") | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.persistence.size }}
