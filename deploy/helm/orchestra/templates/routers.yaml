{{- if .Values.routers.replicas }}
{{- $plan := include "orchestra.plan" . | fromJson }}
{{- $config := include "orchestra.routerConfig" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "orchestra.metadata" (list . "router" "-router") | nindent 2 }}
data:
  {{- include "orchestra.texts" (dict "router.toml" $config) | indent 2 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "orchestra.metadata" (list . "router" "-router") | nindent 2 }}
spec:
  replicas: {{ int .Values.routers.replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0}
  selector:
    matchLabels:
      {{- include "orchestra.selector" (list . "router") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "orchestra.selector" (list . "router") | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        {{- merge (dict "checksum/config" (sha256sum $config)) .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      # A router gives its requests up to 30 seconds.
      terminationGracePeriodSeconds: {{ add 35 .Values.rollout.preStopSeconds }}
      {{- include "orchestra.pod" . | nindent 6 }}
      {{- include "orchestra.spread" (list . "router") | nindent 6 }}
      {{- include "orchestra.placement" .Values.AsMap | indent 6 }}
      containers:
        - name: router
          image: {{ include "orchestra.image" . | quote }}
          {{- include "orchestra.container" . | nindent 10 }}
          command: [orchestra, router, --config, /etc/orchestra/config/router.toml]
          {{- $log := (fromToml $config).log | default dict }}
          {{- with pick .Values.secretEnv ($log.token_env | default "") }}
          env:
            {{- include "orchestra.env" (dict "secretEnv" .) | indent 12 }}
          {{- end }}
          ports:
            - {name: router, containerPort: 7000, protocol: TCP}
          {{- include "orchestra.probes" (list 7000 7000) | nindent 10 }}
          lifecycle:
            preStop: {exec: {command: [sleep, {{ int .Values.rollout.preStopSeconds | quote }}]}}
          resources: {{ toJson .Values.routers.resources }}
          volumeMounts:
            - {name: config, mountPath: /etc/orchestra/config, readOnly: true}
            - {name: certs, mountPath: {{ dir $plan.tls.ca | quote }}, readOnly: true}
      volumes:
        - {name: config, configMap: {name: {{ .Release.Name }}-router}}
        {{- include "orchestra.certsVolume" (list . $plan "cert" "key" "ca") | nindent 8 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "orchestra.metadata" (list . "router" "-router") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "orchestra.selector" (list . "router") | nindent 4 }}
  ports:
    - {name: router, port: 7000, protocol: TCP}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "orchestra.metadata" (list . "router" "-router") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "orchestra.selector" (list . "router") | nindent 6 }}
{{- end }}
