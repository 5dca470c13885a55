# The stable names of the pods. They must resolve before a pod is ready, since that needs a quorum.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvorum.name" . }}-peers
  namespace: {{ .Release.Namespace | quote }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "kvorum.labels" . }}
  ports:
    {{- range list "client" "peer" "http" }}
    - { name: {{ . }}, port: {{ get $.Values.ports . }}, targetPort: {{ . }} }
    {{- end }}
---
# The address for clients. It leads to the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  {{ include "kvorum.metadata" . }}
spec:
  ipFamilyPolicy: PreferDualStack
  {{- if .Values.preferSameZone }}
  trafficDistribution: PreferClose
  {{- end }}
  selector: {{ include "kvorum.labels" . }}
  ports:
    {{- range $name, $port := include "kvorum.clientPorts" . | fromYaml }}
    - { name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }} }
    {{- end }}
    {{- with .Values.ports.dns }}
    - { name: dns-udp, port: {{ . }}, protocol: UDP }
    {{- end }}
