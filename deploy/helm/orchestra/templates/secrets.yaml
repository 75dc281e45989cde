{{- /* What is generated here is read back from Kubernetes, so that an upgrade keeps it. */}}
{{- $plan := include "orchestra.plan" . | fromJson }}
{{- $before := (lookup "v1" "Secret" .Release.Namespace (print .Release.Name "-tokens")).data | default dict }}
{{- $tokens := dict }}
{{- range $plan.tokens }}
{{- if not (hasKey $.Values.secretEnv .token_env) }}
{{- $_ := set $tokens .token_env (get $before .token_env | default (randAlphaNum 48 | b64enc)) }}
{{- end }}
{{- end }}
{{- with $tokens }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "orchestra.metadata" (list $ "node" "-tokens") | nindent 2 }}
data:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- if not .Values.tls.secretName }}
{{- $names := concat (list (print "*." (include "orchestra.nodesDomain" .)) "localhost")
      (include "orchestra.config" . | fromToml).http.hosts | uniq }}
{{- $authority := (lookup "v1" "Secret" .Release.Namespace (print .Release.Name "-authority")).data }}
{{- $ca := dict }}
{{- if $authority }}
{{- $ca = buildCustomCert (get $authority "tls.crt") (get $authority "tls.key") }}
{{- else }}
{{- $ca = genCAWithKey (print .Release.Name " authority") 3650 (genPrivateKey "ecdsa") }}
{{- end }}
{{- $secret := lookup "v1" "Secret" .Release.Namespace (print .Release.Name "-tls") }}
{{- $data := $secret.data }}
{{- if or (not $authority) (ne (dig "metadata" "annotations" "orchestra/names" "" $secret) (join "," $names)) }}
{{- $addresses := list "127.0.0.1" }}
{{- $hosts := list }}
{{- range $names }}
{{- if regexMatch
      "^[0-9.]+$|:" . }}{{ $addresses = append $addresses . }}{{ else }}{{ $hosts = append $hosts . }}{{ end }}
{{- end }}
{{- $cert := genSignedCertWithKey .Release.Name $addresses $hosts 3650 $ca (genPrivateKey "ecdsa") }}
{{- $data = dict "tls.crt" (b64enc $cert.Cert) "tls.key" (b64enc $cert.Key) "ca.crt" (b64enc $ca.Cert) }}
{{- end }}
---
# No pod reads this. It signs a new certificate when the names change.
apiVersion: v1
kind: Secret
metadata:
  {{- include "orchestra.metadata" (list . "node" "-authority") | nindent 2 }}
type: kubernetes.io/tls
data:
  {{- $authority | default (dict "tls.crt" (b64enc $ca.Cert) "tls.key" (b64enc $ca.Key)) | toYaml | nindent 2 }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "orchestra.metadata" (list . "node" "-tls") | nindent 2 }}
  annotations:
    orchestra/names: {{ join "," $names | quote }}
type: kubernetes.io/tls
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
