{{- $plan := include "orchestra.plan" . | fromJson }}
{{- with .Values.monitoring.serviceMonitor }}
{{- if .enabled }}
{{- $metadata := include "orchestra.metadata" (list $ "node" "") | fromYaml }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- merge $metadata (dict "labels" $.Values.monitoring.labels) | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "orchestra.selector" (list $ "nodes") | nindent 6 }}
  endpoints:
    {{- if $.Values.world.file }}
    {{- /* A world has no listener for metrics, so they are read from the API. */}}
    {{- $regions := (fromToml $.Values.world.file).regions }}
    {{- $variable := "" }}
    {{- range $plan.tokens }}
    {{- $roles := without (.roles | default list) "metrics" }}
    {{- if and (or .metrics .roles) (not $roles) (not .admin) }}{{ $variable = .token_env }}{{ end }}
    {{- end }}
    {{- if not $variable }}
    {{- fail "monitoring.serviceMonitor needs a token: add an entry of [[tokens]] with roles = [\"metrics\"]" }}
    {{- end }}
    {{- range .regions | default (keys $regions | sortAlpha) }}
    {{- if not (hasKey $regions .) }}
    {{- fail (printf "monitoring.serviceMonitor.regions: the world has no region %q" .) }}
    {{- end }}
    - port: https-{{ (get $regions .).number }}
      interval: {{ $.Values.monitoring.serviceMonitor.interval }}
      scheme: https
      authorization: {credentials: {{ include "orchestra.tokenSecret" (list $ $variable) }}}
      tlsConfig:
        ca: {secret: {name: {{ quote $.Values.tls.secretName }}, key: ca.crt}}
        serverName: {{ first $plan.hosts | quote }}
    {{- end }}
    {{- else }}
    - port: metrics
      interval: {{ .interval }}
    {{- end }}
{{- end }}
{{- end }}
{{- with .Values.monitoring.prometheusRule }}
{{- if .enabled }}
{{- $metadata := include "orchestra.metadata" (list $ "node" "") | fromYaml }}
{{- /* The rules link to runbooks, which nodes and routers serve. */}}
{{- $builtIn := $.Files.Get "files/rules.yml" | replace "http://127.0.0.1:7100" (splitList "," $plan.http | first) }}
{{- $rules := .rules | default $builtIn | fromYaml }}
{{- if not $rules.groups }}
{{- fail "monitoring.prometheusRule.rules: expected the output of `orchestra sla rules`" }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- merge $metadata (dict "labels" $.Values.monitoring.labels) | toYaml | nindent 2 }}
spec:
  {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- end }}
