apiVersion: v1
kind: ServiceAccount
metadata:
  {{ include "kvorum.metadata" . }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
---
# The pods read the number of replicas, to tell a scale-down from a restart.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{ include "kvorum.metadata" . }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ include "kvorum.name" . }}], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{ include "kvorum.metadata" . }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "kvorum.name" . }} }
subjects:
  - { kind: ServiceAccount, name: {{ include "kvorum.name" . }}, namespace: {{ .Release.Namespace | quote }} }
