{{- $plan := include "orchestra.plan" . | fromJson }}
apiVersion: v1
kind: Service
metadata:
  {{- include "orchestra.metadata" (list . "nodes" "-nodes") | nindent 2 }}
spec:
  clusterIP: None
  # Nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "orchestra.selector" (list . "node") | nindent 4 }}
  ports:
    {{- range $plan.ports }}
    - {name: {{ .name }}, port: {{ int .port }}, protocol: {{ .protocol }}}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "orchestra.metadata" (list . "api" "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "orchestra.selector" (list . "node") | nindent 4 }}
  ports:
    {{- range $plan.ports }}
    {{- if eq .from "clients" }}
    - {name: {{ .name }}, port: {{ int .port }}, protocol: {{ .protocol }}}
    {{- end }}
    {{- end }}
{{- if .Values.world.file }}
{{- range $number, $host := $plan.hosts }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "orchestra.metadata" (list $ "host" (printf "-%d" $number)) | nindent 2 }}
  annotations:
    {{- merge (deepCopy $.Values.world.service.annotations) (dict "external-dns.alpha.kubernetes.io/hostname" $host)
          | toYaml | nindent 4 }}
spec:
  type: {{ $.Values.world.service.type }}
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-{{ $number }}
  ports:
    {{- range $plan.ports }}
    - {name: {{ .name }}, port: {{ int .port }}, protocol: {{ .protocol }}}
    {{- end }}
{{- end }}
{{- end }}
