{{- /* Refuses the values that the pods would fail with, or that would harm a store. */}}
{{- $name := include "kvorum.name" . }}
{{- $values := .Values }}
{{- if lt (include "kvorum.mebibytes" . | int) 256 }}
{{- fail "resources.limits.memory is below 256Mi; raise it" }}
{{- end }}
{{- if and $values.ports.console (eq $values.tls.mode "off") }}
{{- fail "ports.console needs TLS; set tls.mode" }}
{{- end }}
{{- if and (gt (int $values.groups) 1) (or $values.ports.memcached $values.ports.consul) }}
{{- fail "Memcached and Consul clients cannot follow redirects; set groups to 1" }}
{{- end }}
{{- if and (eq $values.tls.mode "off") (or $values.tls.existingSecret $values.tls.issuerRef) }}
{{- fail "tls has a certificate, but tls.mode is off; set it to optional or required" }}
{{- end }}
{{- if and $values.tls.existingSecret $values.tls.issuerRef }}
{{- fail "tls.existingSecret and tls.issuerRef exclude each other; set one" }}
{{- end }}
{{- $open := without (values $values.ports | toStrings) "0" }}
{{- if ne (len $open) (len (uniq $open)) }}
{{- fail "two ports have the same number; change one" }}
{{- end }}

{{- $notes := dig "metadata" "annotations" dict (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- $hasVolume := false }}
{{- range until 3 }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) }}
{{- $hasVolume = true }}
{{- end }}
{{- end }}
{{- if and $values.restore $hasVolume (not (get $notes "kvorum/restore")) }}
{{- fail (printf "restore needs new volumes, but the claims data-%s-* exist; to keep their data, remove the value, and otherwise uninstall the release and delete them" $name) }}
{{- end }}

{{- /* A pod that requires TLS and one without it cannot reach each other. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $before := "off" }}
{{- range (first .spec.template.spec.containers).env }}
{{- if eq .name "KVORUM_PEER_TLS" }}{{ $before = .value }}{{ end }}
{{- end }}
{{- if eq (list $before $values.tls.mode | sortAlpha | join " ") "off required" }}
{{- fail (printf "tls.mode cannot change from %s to %s at once; first upgrade with optional" $before $values.tls.mode) }}
{{- end }}
{{- end }}
