{{/* The name of all objects. It is also the pods' only label, as in the manifest of 0.1.4, because
a StatefulSet's selector cannot change. */}}
{{- define "kvorum.name" -}}
{{- $name := ternary .Release.Name (printf "%s-kvorum" .Release.Name) (contains "kvorum" .Release.Name) }}
{{- if gt (len $name) 52 }}{{ fail "the release name is too long for a StatefulSet; shorten it" }}{{ end }}
{{- $name }}
{{- end }}

{{- define "kvorum.labels" -}}
{ app.kubernetes.io/name: {{ include "kvorum.name" . }} }
{{- end }}

{{- define "kvorum.metadata" -}}
name: {{ include "kvorum.name" . }}
  namespace: {{ .Release.Namespace | quote }}
{{- end }}

{{/* The domain of the pods' stable names. */}}
{{- define "kvorum.peers" -}}
{{ include "kvorum.name" . }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "kvorum.secret" -}}
{{ .Values.existingSecret | default (include "kvorum.name" .) }}
{{- end }}

{{- define "kvorum.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "kvorum.name" .)) }}
{{- end }}

{{/* The memory limit in MiB. */}}
{{- define "kvorum.mebibytes" -}}
{{- $limit := .Values.resources.limits.memory }}
{{- $units := dict "Mi" 1.0 "Gi" 1024.0 "Ti" 1048576.0 "M" 0.953674 "G" 953.674 "T" 953674.0 }}
{{- mulf (regexFind "^[0-9.]+" $limit) (get $units (regexFind "[A-Za-z]+$" $limit)) | int64 }}
{{- end }}

{{/* The open ports of clients, as a dictionary. */}}
{{- define "kvorum.clientPorts" -}}
{{- range $name, $port := omit .Values.ports "peer" "http" }}
{{- if $port }}
{{ $name }}: {{ $port }}
{{- end }}
{{- end }}
{{- end }}

{{/* The settings of `kvorum serve`, as a dictionary. They are variables, so that a change restarts
the pods, and so that a pod of an older release never reads a setting that it lacks. */}}
{{- define "kvorum.settings" -}}
{{- $values := .Values }}
{{- $host := printf "$(POD_NAME).%s" (include "kvorum.peers" .) }}
{{- $all := dict "groups" $values.groups "stateful_set" (include "kvorum.name" .) "fsync" $values.fsync }}
{{- $_ := set $all "advertise" (printf "%s:%v" $host $values.ports.client) }}
{{- $_ := set $all "peer_advertise" (printf "%s:%v" $host $values.ports.peer) }}
{{- range $name, $port := $values.ports }}
{{- if $port }}
{{- $_ := set $all (trimPrefix "client_" (printf "%s_listen" $name)) (printf "[::]:%v" $port) }}
{{- end }}
{{- end }}
{{- if $values.ports.dns }}
{{- $_ := set $all "dns_anonymous" "true" }}
{{- end }}
{{- $_ := set $all "cluster_secret_file" "/run/secrets/kvorum/cluster-secret" }}
{{- $_ := set $all "password_file" "/run/secrets/kvorum/default-password" }}
{{- /* With resident_max, memory_max also counts the values on the disk. */}}
{{- if not $values.settings.resident_max }}
{{- $_ := set $all "memory_max" (printf "%dMiB" (div (mul (include "kvorum.mebibytes" .) 3) 4)) }}
{{- end }}
{{- /* Libraries that check the role can write through the Service. */}}
{{- $_ := set $all "report_role" "master" }}
{{- /* The Service needs time to stop sending new clients to a pod. */}}
{{- $_ := set $all "shutdown_delay" "5s" }}
{{- with $values.bucket.url }}{{ $_ := set $all "archive_dir" . }}{{ end }}
{{- $limits := list }}
{{- range $database, $limit := $values.databaseLimits }}
{{- $limits = append $limits (printf "%s=%s" $database $limit) }}
{{- end }}
{{- with $limits }}{{ $_ := set $all "database_limits" (join "," .) }}{{ end }}
{{- if ne $values.tls.mode "off" }}
{{- $_ := set $all "tls" $values.tls.mode }}
{{- $_ := set $all "peer_tls" $values.tls.mode }}
{{- $_ := set $all "tls_cert_file" "/run/secrets/tls/tls.crt" }}
{{- $_ := set $all "tls_key_file" "/run/secrets/tls/tls.key" }}
{{- $_ := set $all "tls_ca_cert_file" "/run/secrets/tls/ca.crt" }}
{{- end }}
{{- range $name, $value := $values.settings }}{{ $_ := set $all $name $value }}{{ end }}
{{- range $name, $value := $all }}
{{ $name }}: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
{{- end }}
{{- end }}

{{/* The fields that both containers have. `env` is last, and is continued. */}}
{{- define "kvorum.container" -}}
image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- $requests := dict "requests" (dict "memory" .Values.resources.limits.memory) }}
resources: {{- merge (deepCopy .Values.resources) $requests | toYaml | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
volumeMounts:
  - { name: data, mountPath: /var/lib/kvorum }
  - { name: config, mountPath: /etc/kvorum, readOnly: true }
  - { name: secrets, mountPath: /run/secrets/kvorum, readOnly: true }
  {{- if ne .Values.tls.mode "off" }}
  - { name: tls, mountPath: /run/secrets/tls, readOnly: true }
  {{- end }}
{{- with .Values.bucket.existingSecret }}
envFrom: [{ secretRef: { name: {{ quote . }} } }]
{{- end }}
env:
  - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
  # For the downloads of `kvorum restore --dry-run`. An emptyDir would block a node drain.
  - { name: TMPDIR, value: /var/lib/kvorum }
  {{- with .Values.bucket.region }}
  - { name: AWS_REGION, value: {{ quote . }} }
  {{- end }}
  {{- with .Values.bucket.endpoint }}
  - { name: AWS_ENDPOINT_URL_S3, value: {{ quote . }} }
  {{- end }}
{{- end }}
