# The number of pods. Three tolerate one failure, and five tolerate two.
replicas: 3
# The number of Raft groups. More than one needs Redis Cluster clients, and cannot be undone.
groups: 1

image:
  repository: kvorum
  tag: local
  pullPolicy: IfNotPresent
  pullSecrets: []

# The data may use three quarters of the memory limit. The memory request defaults to the limit.
resources:
  requests: { cpu: 500m }
  limits: { memory: 2Gi }

storage:
  # The data may use about 38 % of a volume. Both values are fixed after the installation.
  size: 10Gi
  className: ""

# A Secret with the keys cluster-secret and default-password. Without it, the chart generates one.
# Set it for Argo CD and `helm template`, which would generate new values each time.
existingSecret: ""

tls:
  # off, optional (also accepts plaintext) or required, for clients and between the pods.
  mode: "off"
  # A Secret with the keys tls.crt, tls.key and ca.crt.
  existingSecret: ""
  # An issuer of cert-manager that provides ca.crt, such as { name: my-ca, kind: ClusterIssuer }.
  # Without it and existingSecret, the chart generates a CA and a certificate for ten years.
  issuerRef: {}
  # Further names of the certificate.
  hosts: []

# The pods do not run as root, so a port is at least 1024. 0 closes any but the first three.
# With several groups, client, peer and cluster each start a range.
ports:
  client: 6379
  peer: 7379
  # Metrics and health checks.
  http: 8379
  resp: 0
  cluster: 0
  sentinel: 0
  etcd: 0
  memcached: 0
  consul: 0
  # Answers every client that can reach it, without authentication.
  dns: 0
  # Needs TLS.
  console: 0

# always, replicated, never, or a number of milliseconds.
fsync: always
# Limits of single databases, such as { "1": "512mb:lru", "2": 1gb }.
databaseLimits: {}
# Any other setting of `kvorum serve`, by its name in the file, such as { evict: lru }.
settings: {}

bucket:
  # The address of the backups, such as s3://backups/kvorum.
  url: ""
  region: ""
  # The URL of a server other than AWS.
  endpoint: ""
  # A Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""

# The address from which a new installation restores its data, such as s3://backups/kvorum.
restore: ""
# Further flags of `kvorum restore`, such as [--to-time, "2027-01-04T12:00:00Z"].
restoreFlags: []

# Whether the Service sends each client to the pods of its own zone. This needs Kubernetes 1.31.
preferSameZone: false

serviceAccount:
  # For example, the cloud role that may use the bucket.
  annotations: {}

networkPolicy:
  enabled: false
  # The peers that may reach the client ports, and those that may reach the metrics.
  clients: [{ podSelector: {} }]
  monitoring: [{ namespaceSelector: {} }]

prometheus:
  # Creates a PodMonitor and a PrometheusRule for the Prometheus Operator.
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}

# Pods share a host only if there are too few hosts. With true, such a pod stays pending instead.
separateHosts: false
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
clusterDomain: cluster.local
