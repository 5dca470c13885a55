{{- if .Values.prometheus.enabled }}
{{- $job := printf "%s/%s" .Release.Namespace (include "kvorum.name" .) -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{ include "kvorum.metadata" . }}
  labels: {{ toJson .Values.prometheus.labels }}
spec:
  selector:
    matchLabels: {{ include "kvorum.labels" . }}
  podMetricsEndpoints:
    - port: http
      interval: 15s
      relabelings:
        - { targetLabel: job, replacement: {{ $job }} }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
        - { targetLabel: host, sourceLabels: [__meta_kubernetes_pod_node_name] }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{ include "kvorum.metadata" . }}
  labels: {{ toJson .Values.prometheus.labels }}
spec:
  {{- /* The rules select only this release, so that two releases do not alert for each other. */}}
  {{- $selector := printf "job=%q" $job }}
  {{- $groups := (.Files.Get "files/alerts.yml" | fromYaml).groups }}
  {{- range $groups }}
  {{- range .rules }}
  {{- $expression := regexReplaceAll `\b(kvorum_\w+|process_\w+)(\{([^}]*)\})?` .expr (printf "${1}{%s,${3}}" $selector) }}
  {{- $_ := set . "expr" ($expression | replace `job="kvorum"` $selector | replace ",}" "}") }}
  {{- if .labels.job }}{{ $_ := set .labels "job" $job }}{{ end }}
  {{- end }}
  {{- end }}
  groups:
    {{- toYaml $groups | nindent 4 }}
    - name: kvorum-pods
      rules:
        - alert: KvorumPodsShareHost
          expr: count by (job, host) (up{ {{- $selector -}} }) > 1
          for: 30m
          labels: { severity: warning }
          annotations:
            summary: {{ "Several pods run on {{ $labels.host }}, and would fail together" | quote }}
            description: Provide a host for each pod, and then delete one of these pods, so that it moves.
{{- end }}
