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
{{- $open := list }}
{{- range $port, $first := $values.ports }}
{{- $count := ternary $values.groups 1 (has $port (list "client" "peer" "cluster")) }}
{{- if $first }}{{ $open = concat $open (untilStep (int $first) (add $first $count | int) 1) }}{{ end }}
{{- end }}
{{- if ne (len $open) (len (uniq $open)) }}
{{- fail "two ports have the same number; client, peer and cluster need one port for each group" }}
{{- end }}
{{- if and $values.restoreFlags (not $values.restore) }}
{{- fail "restoreFlags has no effect without restore; set both, or neither" }}
{{- end }}

{{- $notes := dig "metadata" "annotations" dict (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- $hasVolume := false }}
{{- range until (max 5 $values.replicas | int) }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) }}
{{- $hasVolume = true }}
{{- end }}
{{- end }}
{{- if and $values.restore $hasVolume (not (get $notes "kvorum/restore")) }}
{{- fail (printf "restore needs new volumes, but the claims data-%s-* exist; to keep their data, remove the value, and otherwise uninstall the release and delete them" $name) }}
{{- end }}

{{- if and (gt (int $values.settings.voters) 3) (not $hasVolume) (not $values.restore) }}
{{- fail "a new store starts with three voters, which then follow the replicas; remove settings.voters" }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $before := dict "KVORUM_PEER_TLS" "off" "KVORUM_GROUPS" "1" }}
{{- range (first .spec.template.spec.containers).env }}{{ $_ := set $before .name .value }}{{ end }}
{{- /* A pod that requires TLS and one without it cannot reach each other. */}}
{{- if eq (list $before.KVORUM_PEER_TLS $values.tls.mode | sortAlpha | join " ") "off required" }}
{{- fail (printf "tls.mode cannot change from %s to %s at once; first upgrade with optional" $before.KVORUM_PEER_TLS $values.tls.mode) }}
{{- end }}
{{- if lt (int $values.groups) (int $before.KVORUM_GROUPS) }}
{{- fail (printf "groups cannot be lowered from %s" $before.KVORUM_GROUPS) }}
{{- end }}
{{- if and (gt (int $values.groups) 1) (eq $before.KVORUM_GROUPS "1") (not $values.ports.cluster) }}
{{- fail "more groups need Redis Cluster clients; first set ports.cluster, and switch the applications to it" }}
{{- end }}
{{- /* Without the value, empty pods would start an empty store. */}}
{{- if and (get $notes "kvorum/restore") (not $values.restore) (not .status.readyReplicas) }}
{{- fail "the restore has not finished; keep the value restore, or uninstall the release" }}
{{- end }}
{{- end }}
