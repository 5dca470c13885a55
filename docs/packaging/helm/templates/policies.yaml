apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{ include "kvorum.metadata" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "kvorum.labels" . }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{ include "kvorum.metadata" . }}
spec:
  podSelector:
    matchLabels: {{ include "kvorum.labels" . }}
  policyTypes: [Ingress]
  ingress:
    - from: [{ podSelector: { matchLabels: {{ include "kvorum.labels" . }} } }]
    - from: {{ toJson .Values.networkPolicy.clients }}
      ports:
        {{- range $name, $port := include "kvorum.clientPorts" . | fromYaml }}
        {{- $count := ternary $.Values.groups 1 (has $name (list "client" "cluster")) }}
        - { port: {{ $port }}, endPort: {{ add $port $count -1 }} }
        {{- end }}
        {{- with .Values.ports.dns }}
        - { port: {{ . }}, protocol: UDP }
        {{- end }}
    - from: {{ toJson .Values.networkPolicy.monitoring }}
      ports: [{ port: {{ .Values.ports.http }} }]
{{- end }}
