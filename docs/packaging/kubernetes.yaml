# Three machines in the namespace `kvorum`. docs/kubernetes.md shows how to create the Secret.
# docs/packaging/generate writes this file from the Helm chart.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvorum
  namespace: "kvorum"
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: kvorum }
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kvorum
  namespace: "kvorum"
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvorum
  namespace: "kvorum"
data:
  kvorum.toml: |
    # kvorum-0 is machine 1.
    id = "ordinal"
    # The first machines. Later pods find the store through them.
    member = [
        "1=kvorum-0.kvorum-peers.kvorum.svc:6379/kvorum-0.kvorum-peers.kvorum.svc:7379",
        "2=kvorum-1.kvorum-peers.kvorum.svc:6379/kvorum-1.kvorum-peers.kvorum.svc:7379",
        "3=kvorum-2.kvorum-peers.kvorum.svc:6379/kvorum-2.kvorum-peers.kvorum.svc:7379",
    ]
---
# The pods read the number of replicas, to tell a scale-down from a restart.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kvorum
  namespace: "kvorum"
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [kvorum], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kvorum
  namespace: "kvorum"
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: kvorum }
subjects:
  - { kind: ServiceAccount, name: kvorum, namespace: "kvorum" }
---
# The stable names of the pods. They must resolve before a pod is ready, since that needs a quorum.
apiVersion: v1
kind: Service
metadata:
  name: kvorum-peers
  namespace: "kvorum"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: kvorum }
  ports:
    - { name: client, port: 6379, targetPort: client }
    - { name: peer, port: 7379, targetPort: peer }
    - { name: http, port: 8379, targetPort: http }
---
# The address for clients. It leads to the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: kvorum
  namespace: "kvorum"
spec:
  ipFamilyPolicy: PreferDualStack
  selector: { app.kubernetes.io/name: kvorum }
  ports:
    - { name: client, port: 6379, targetPort: client }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvorum
  namespace: "kvorum"
spec:
  serviceName: kvorum-peers
  replicas: 3
  # The first pod is not ready until the others run.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: kvorum }
  template:
    metadata:
      labels: { app.kubernetes.io/name: kvorum }
    spec:
      serviceAccountName: kvorum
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
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: { matchLabels: { app.kubernetes.io/name: kvorum } }
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector: { matchLabels: { app.kubernetes.io/name: kvorum } }
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector: { matchLabels: { app.kubernetes.io/name: kvorum } }
      containers:
        - name: kvorum
          command: [kvorum, serve, --config, /etc/kvorum/kvorum.toml]
          image: "kvorum:local"
          imagePullPolicy: IfNotPresent
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/kvorum }
            - { name: config, mountPath: /etc/kvorum, readOnly: true }
            - { name: secrets, mountPath: /run/secrets/kvorum, readOnly: true }
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            # For the downloads of `kvorum restore --dry-run`. An emptyDir would block a node drain.
            - { name: TMPDIR, value: /var/lib/kvorum }
            # Kubernetes copies this label from the node, by default since release 1.35.
            - name: KVORUM_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - { name: KVORUM_ADVERTISE, value: "$(POD_NAME).kvorum-peers.kvorum.svc:6379" }
            - { name: KVORUM_CLUSTER_SECRET_FILE, value: "/run/secrets/kvorum/cluster-secret" }
            - { name: KVORUM_FSYNC, value: "always" }
            - { name: KVORUM_GROUPS, value: "1" }
            - { name: KVORUM_HTTP_LISTEN, value: "[::]:8379" }
            - { name: KVORUM_LISTEN, value: "[::]:6379" }
            - { name: KVORUM_MEMORY_MAX, value: "1536MiB" }
            - { name: KVORUM_PASSWORD_FILE, value: "/run/secrets/kvorum/default-password" }
            - { name: KVORUM_PEER_ADVERTISE, value: "$(POD_NAME).kvorum-peers.kvorum.svc:7379" }
            - { name: KVORUM_PEER_LISTEN, value: "[::]:7379" }
            - { name: KVORUM_REPORT_ROLE, value: "master" }
            - { name: KVORUM_SHUTDOWN_DELAY, value: "5s" }
            - { name: KVORUM_STATEFUL_SET, value: "kvorum" }
          ports:
            - { name: client, containerPort: 6379 }
            - { name: http, containerPort: 8379 }
            - { name: peer, containerPort: 7379 }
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
          configMap: { name: kvorum }
        - name: secrets
          secret: { secretName: kvorum }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
