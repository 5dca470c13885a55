# Three machines in the namespace `kvorum`. docs/install.md shows how to create the Secret.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvorum
  namespace: kvorum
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
# The stable names of the pods. They must resolve before a pod is ready, since that needs a quorum.
apiVersion: v1
kind: Service
metadata:
  name: kvorum-peers
  namespace: kvorum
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
  namespace: kvorum
spec:
  selector: { app.kubernetes.io/name: kvorum }
  ports:
    - { name: client, port: 6379, targetPort: client }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvorum
  namespace: kvorum
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: kvorum }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvorum
  namespace: kvorum
spec:
  serviceName: kvorum-peers
  # docs/install.md has the steps that must accompany a change of this number.
  replicas: 3
  # The first pod is not ready until a second one runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: kvorum }
  template:
    metadata:
      labels: { app.kubernetes.io/name: kvorum }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # This must exceed KVORUM_SHUTDOWN_DELAY by two seconds.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app.kubernetes.io/name: kvorum }
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: kvorum }
      containers:
        - name: kvorum
          image: kvorum:local
          command: [kvorum, serve, --config, /etc/kvorum/kvorum.toml]
          env:
            # More groups need cluster clients; see docs/machines.md.
            - { name: KVORUM_GROUPS, value: "1" }
            - { name: KVORUM_PEER_LISTEN, value: "[::]:7379" }
            - { name: KVORUM_CLUSTER_SECRET_FILE, value: /run/secrets/kvorum/cluster-secret }
            - { name: KVORUM_PASSWORD_FILE, value: /run/secrets/kvorum/default-password }
            - { name: KVORUM_MEMORY_MAX, value: 1536MiB }
            # Libraries that check the role can write through the Service.
            - { name: KVORUM_REPORT_ROLE, value: master }
            # The Service needs time to stop sending new clients to a pod.
            - { name: KVORUM_SHUTDOWN_DELAY, value: 5s }
          ports:
            - { name: client, containerPort: 6379 }
            - { name: peer, containerPort: 7379 }
            - { name: http, containerPort: 8379 }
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
          resources:
            requests: { cpu: 500m, memory: 2Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/kvorum }
            - { name: config, mountPath: /etc/kvorum, readOnly: true }
            - { name: secrets, mountPath: /run/secrets/kvorum, readOnly: true }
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
