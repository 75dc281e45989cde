{{- if .Values.networkPolicy.enabled }}
{{- $plan := include "orchestra.plan" . | fromJson }}
{{- $policy := .Values.networkPolicy }}
{{- $release := dict "podSelector" (dict "matchLabels" (include "orchestra.selector" (list . "") | fromYaml)) }}
{{- $nodes := dict "podSelector" (dict "matchLabels" (include "orchestra.selector" (list . "node") | fromYaml)) }}
{{- /* An empty `from` admits everybody, so nothing may be added to one. */}}
{{- $clients := empty $policy.clients | ternary list (append $policy.clients $release) }}
{{- $from := dict "clients" $clients "nodes" (list $nodes) "monitoring" $policy.monitoring }}
{{- if .Values.world.file }}
{{- $_ := set $from "nodes"
      (empty $policy.regions | ternary list (concat $policy.regions (list $release) $policy.monitoring)) }}
{{- if $clients }}{{ $_ = set $from "clients" (concat $clients $policy.regions) }}{{ end }}
{{- end }}
# No pod of the release accepts a connection unless a policy below allows it. So workers and jobs accept none.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "orchestra.metadata" (list . "" "") | nindent 2 }}
spec:
  {{- toYaml $release | nindent 2 }}
  policyTypes: [Ingress]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "orchestra.metadata" (list . "node" "-nodes") | nindent 2 }}
spec:
  {{- toYaml $nodes | nindent 2 }}
  policyTypes: [Ingress]
  ingress:
    {{- range $who, $peers := $from }}
    {{- $ports := list }}
    {{- range $plan.ports }}
    {{- if eq .from $who }}{{ $ports = append $ports (pick . "port" "protocol") }}{{ end }}
    {{- end }}
    {{- if and $ports (or $peers (ne $who "monitoring")) }}
    - ports: {{ toJson $ports }}
      {{- with $peers }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- end }}
{{- with $policy.egress }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "orchestra.metadata" (list $ "node" "-egress") | nindent 2 }}
spec:
  {{- toYaml $nodes | nindent 2 }}
  policyTypes: [Egress]
  egress:
    - to: {{ toJson (append $policy.regions $release) }}
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
    {{- toYaml . | nindent 4 }}
{{- if and $.Values.world.file (empty $policy.regions) }}
{{- fail "networkPolicy.egress needs networkPolicy.regions, or the nodes could not reach the other regions" }}
{{- end }}
{{- end }}
{{- if .Values.routers.replicas }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "orchestra.metadata" (list . "router" "-router") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "orchestra.selector" (list . "router") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7000, protocol: TCP}]
      {{- with $clients }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
