{{- $name := include "kvorum.name" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{ include "kvorum.metadata" . }}
  {{- with .Values.restore }}
  annotations: { kvorum/restore: {{ quote . }} }
  {{- end }}
data:
  kvorum.toml: |
    # {{ $name }}-0 is machine 1.
    id = "ordinal"
    {{- if .Values.restore }}
    # Without a member list, empty pods cannot start a new store.
    join = [
    {{- range until 3 }}
        "{{ $name }}-{{ . }}.{{ include "kvorum.peers" $ }}:{{ $.Values.ports.client }}",
    {{- end }}
    ]
  replicas: {{ quote .Values.replicas }}
  restore: |
    {{- .Files.Get "files/restore" | trim | nindent 4 }}
    {{- else }}
    # The first machines. Later pods find the store through them.
    member = [
    {{- range until 3 }}
    {{- $host := printf "%s-%d.%s" $name . (include "kvorum.peers" $) }}
        "{{ add1 . }}={{ $host }}:{{ $.Values.ports.client }}/{{ $host }}:{{ $.Values.ports.peer }}",
    {{- end }}
    ]
    {{- end }}
