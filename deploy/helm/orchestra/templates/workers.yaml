{{- $plan := include "orchestra.plan" . | fromJson }}
{{- range $name, $given := .Values.workers }}
{{- $worker := mergeOverwrite (deepCopy $.Values.workerDefaults) (deepCopy $given) }}
{{- $queue := $worker.queue | default $name }}
{{- $variable := $worker.tokenVariable | default (include "orchestra.workerVariable" $plan.tokens) }}
{{- if not $variable }}
{{- fail (printf "workers.%s needs a token: add an entry of [[tokens]] with roles = [\"worker\"] for the first tenant"
      $name) }}
{{- end }}
{{- $token := dict }}
{{- range $plan.tokens }}
{{- if and .tenant (eq .token_env $variable) }}{{ $token = . }}{{ end }}
{{- end }}
{{- if not $token }}
{{- fail (printf "workers.%s.tokenVariable: no entry of [[tokens]] has the token_env %s" $name $variable) }}
{{- end }}
{{- if and $worker.runWorker (not $worker.command) }}
{{- fail (printf "workers.%s.command is missing: name what runs for each task, or set runWorker to false" $name) }}
{{- end }}
{{- $labels := set (include "orchestra.selector" (list $ "worker") | fromYaml) "orchestra/worker" $name }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "orchestra.metadata" (list $ "worker" (print "-worker-" $name)) | nindent 2 }}
spec:
  {{- if not $worker.autoscaling.enabled }}
  replicas: {{ int $worker.replicas }}
  {{- end }}
  selector:
    matchLabels:
      {{- toYaml $labels | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (deepCopy $labels) $.Values.podLabels | toYaml | nindent 8 }}
      {{- with $.Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      # On SIGTERM a worker takes no new task, and finishes those that it has.
      terminationGracePeriodSeconds: {{ add 10 $worker.drainSeconds }}
      {{- with $worker.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- include "orchestra.pod" $ | nindent 6 }}
      {{- include "orchestra.placement" $worker | indent 6 }}
      containers:
        - name: worker
          image: {{ $worker.image | default (include "orchestra.image" $) | quote }}
          {{- include "orchestra.container" $ | nindent 10 }}
          {{- $command := $worker.command }}
          {{- if $worker.runWorker }}
          {{- $command = concat
                (list "orchestra" "run-worker" (print "--endpoints=" $plan.grpc) (print "--queue=" $queue)
                (print "--capacity=" (int $worker.capacity))
                      (print "--drain-seconds=" (int $worker.drainSeconds)))
                $worker.options (list "--") $command }}
          {{- end }}
          {{- with $command }}
          command: {{ toJson . | replace "$" "$$" }}
          {{- end }}
          env:
            - {name: ORCHESTRA_URL, value: {{ quote $plan.http }}}
            - {name: ORCHESTRA_CA, value: {{ quote $plan.tls.ca }}}
            - name: ORCHESTRA_TOKEN
              valueFrom: {secretKeyRef: {{ include "orchestra.tokenSecret" (list $ $token.token_env) }}}
            {{- if not $worker.runWorker }}
            {{- $told := dict "WORKER_ENDPOINTS" $plan.grpc "WORKER_QUEUE" $queue "WORKER_CAPACITY" $worker.capacity }}
            {{- include "orchestra.env" (dict "env" $told) | indent 12 }}
            {{- end }}
            {{- include "orchestra.env" $worker | indent 12 }}
          resources: {{ toJson $worker.resources }}
          volumeMounts:
            - {name: certs, mountPath: {{ dir $plan.tls.ca | quote }}, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        {{- include "orchestra.certsVolume" (list $ $plan "ca") | nindent 8 }}
        - {name: tmp, emptyDir: {}}
{{- with $worker.autoscaling }}
{{- if .enabled }}
{{- if gt (int .minReplicas) (int .maxReplicas) }}
{{- fail (printf
      "workers.%s.autoscaling: minReplicas is %v, which is above maxReplicas, %v" $name .minReplicas .maxReplicas) }}
{{- end }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- include "orchestra.metadata" (list $ "worker" (print "-worker-" $name)) | nindent 2 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ $.Release.Name }}-worker-{{ $name }}}
  minReplicas: {{ int .minReplicas }}
  maxReplicas: {{ int .maxReplicas }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ int .cpuPercent }}}
    {{- if .desiredWorkers }}
    {{- if not (regexMatch "^[A-Za-z0-9]([-_.A-Za-z0-9]{0,61}[A-Za-z0-9])?$" $queue) }}
    {{- fail (printf "workers.%s: Kubernetes cannot select the metric of the queue %q: %s" $name $queue
          "set autoscaling.desiredWorkers to false") }}
    {{- end }}
    # The metric is a number of workers, so each pod accounts for one.
    - type: External
      external:
        metric:
          name: orchestra_queue_desired_workers
          selector:
            matchLabels: {tenant: {{ quote $token.tenant }}, queue: {{ quote $queue }}}
        target: {type: AverageValue, averageValue: "1"}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
