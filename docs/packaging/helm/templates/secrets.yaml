{{- /* Generated values survive upgrades. Like the volumes, they also outlive the release. */}}
{{- $name := include "kvorum.name" . }}
{{- if not .Values.existingSecret }}
{{- $kept := dig "data" dict (lookup "v1" "Secret" .Release.Namespace $name) }}
apiVersion: v1
kind: Secret
metadata:
  {{ include "kvorum.metadata" . }}
  annotations: { helm.sh/resource-policy: keep }
data:
  {{- range list "cluster-secret" "default-password" }}
  {{ . }}: {{ get $kept . | default (randAlphaNum 32 | b64enc) }}
  {{- end }}
{{- end }}

{{- if and (ne .Values.tls.mode "off") (not .Values.tls.existingSecret) }}
{{- $secret := include "kvorum.tlsSecret" . }}
{{- $hosts := list $name (printf "%s.%s" $name .Release.Namespace) }}
{{- range list (printf "%s.%s.svc" $name .Release.Namespace) (printf "*.%s" (include "kvorum.peers" .)) }}
{{- $hosts = concat $hosts (list . (printf "%s.%s" . $.Values.clusterDomain)) }}
{{- end }}
{{- $hosts = concat $hosts (list "localhost") .Values.tls.hosts }}
---
{{- if .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{ include "kvorum.metadata" . }}
spec:
  secretName: {{ $secret }}
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  dnsNames: {{ toJson $hosts }}
  ipAddresses: [127.0.0.1, "::1"]
  usages: [digital signature, server auth, client auth]
{{- else }}
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $secret }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: { helm.sh/resource-policy: keep }
data:
  {{- $kept := dig "data" dict (lookup "v1" "Secret" .Release.Namespace $secret) }}
  {{- $ca := dict }}
  {{- if get $kept "ca.key" }}
  {{- $ca = buildCustomCert (get $kept "ca.crt") (get $kept "ca.key") }}
  {{- else if not $kept }}
  {{- $ca = genCA (printf "%s CA" $name) 3650 }}
  {{- end }}
  {{- /* New hosts need a new certificate, which the pods accept because the CA stays. */}}
  {{- if and $ca (ne (get $kept "hosts") (toJson $hosts | b64enc)) }}
  {{- $own := genSignedCert (printf "%s server" $name) (list "127.0.0.1" "::1") $hosts 3650 $ca }}
  {{- range $key, $text := dict "ca.crt" $ca.Cert "ca.key" $ca.Key "tls.crt" $own.Cert "tls.key" $own.Key "hosts" (toJson $hosts) }}
  {{ $key }}: {{ b64enc $text }}
  {{- end }}
  {{- else }}
  {{- toYaml $kept | nindent 2 }}
  {{- end }}
{{- end }}
{{- end }}
