{{- $name := include "kvorum.name" . -}}
{{- $labels := include "kvorum.labels" . -}}
{{- $settings := include "kvorum.settings" . | fromYaml -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{ include "kvorum.metadata" . }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # The first pod is not ready until the others run.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      # A pod stops within seconds, unless it has to hand over its groups in a scale-down.
      terminationGracePeriodSeconds: 600
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- range $field, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
      {{- if $value }}
      {{ $field }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if .Values.separateHosts }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: {{ $labels }} }
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: { matchLabels: {{ $labels }} }
          {{- end }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector: { matchLabels: {{ $labels }} }
        {{- end }}
      {{- if .Values.restore }}
      initContainers:
        - name: restore
          command: [bash, /etc/kvorum/restore]
          args:
            - {{ quote .Values.restore }}
            - --data=/var/lib/kvorum
            - --groups={{ .Values.groups }}
            - --member=1={{ $settings.advertise }}/{{ $settings.peer_advertise }}
            {{- with $settings.resident_max }}
            - --resident-max={{ . }}
            {{- end }}
            {{- range .Values.restoreFlags }}
            - {{ quote . }}
            {{- end }}
          {{- include "kvorum.container" . | nindent 10 }}
            - { name: PEERS, value: "{{ include "kvorum.peers" . }}:{{ .Values.ports.http }}" }
      {{- end }}
      containers:
        - name: kvorum
          command: [kvorum, serve, --config, /etc/kvorum/kvorum.toml]
          {{- include "kvorum.container" . | nindent 10 }}
            {{- if not $settings.zone }}
            # Kubernetes copies this label from the node, by default since release 1.35.
            - name: KVORUM_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- end }}
            {{- range $setting, $value := $settings }}
            - { name: KVORUM_{{ upper $setting }}, value: {{ quote $value }} }
            {{- end }}
          ports:
            {{- range $port, $number := .Values.ports }}
            {{- if $number }}
            - { name: {{ $port }}, containerPort: {{ $number }} }
            {{- end }}
            {{- end }}
          # /livez succeeds while a node loads its data, so a long start needs no startup probe.
          livenessProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 10
            timeoutSeconds: 2
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
            timeoutSeconds: 2
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        - name: secrets
          secret: { secretName: {{ include "kvorum.secret" . }} }
        {{- if ne .Values.tls.mode "off" }}
        - name: tls
          secret:
            secretName: {{ include "kvorum.tlsSecret" . }}
            items:
              {{- range list "tls.crt" "tls.key" "ca.crt" }}
              - { key: {{ . }}, path: {{ . }} }
              {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
