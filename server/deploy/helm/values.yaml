# The settings of a Basalt cluster. See docs/operating/kubernetes.md.

image:
  # Required: the repository of an image that was built from server/deploy/Dockerfile.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# One StatefulSet per tier. Each entry overrides keys of tierDefaults.
tiers:
  default: {}
# The tier whose first pod creates the cluster. It cannot be changed afterward.
defaultTier: default

tierDefaults:
  # A tier has replicaSets times replicationFactor pods, each with one instance.
  replicaSets: 1
  replicationFactor: 3
  # Further keys of the tier's definition: bucket_count, can_vote and arbiter.
  definition: {}
  # A tier of arbiters also needs degradedWrites, which has no default. With true, writes continue
  # with one copy while one of two replicas is down. With false, they are rejected.
  # The zones to run in, one per replica. Empty means any, and allows only one replica set.
  zones: []
  # The instance's --memory, in Mi or Gi. The pod requests 1.5 times as much.
  memory: 1Gi
  # The time for which a stopping pod lets open transactions finish.
  drainSeconds: 30
  resources:
    requests:
      cpu: "1"
  storage:
    size: 20Gi
    # Empty selects the default storage class.
    className: ""
  # With OnDelete, a change reaches a pod only when you delete the pod.
  updateStrategy: RollingUpdate
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  # Further BASALT_* settings, and the files that they name.
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# The node label whose value is a pod's zone, and thus its failure domain. With an empty label,
# replicas can share a node, which is only suitable for development.
zoneLabel: topology.kubernetes.io/zone

# Permits an upgrade that removes pods. Expel their instances first.
allowScaleDown: false

# A Secret with the keys cluster.secret and admin-password. By default, the chart generates one.
existingSecret: ""

tls:
  # Requires TLS on all ports, except for health checks.
  enabled: true
  # A Secret with the keys tls.crt, tls.key and ca.crt. By default, the chart generates one.
  existingSecret: ""

# The Service for PostgreSQL clients and the cluster page.
service:
  type: ClusterIP
  annotations: {}
clusterDomain: cluster.local

backup:
  enabled: false
  schedule: "0 3 * * *"
  # The number of complete backups to keep.
  keep: 7
  # The destination: either s3://BUCKET/PREFIX, or the name of a PersistentVolumeClaim.
  url: ""
  existingClaim: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  envSecret: ""
  # Further arguments of `basalt backup`.
  extraArgs: []
  # A backup that takes longer fails, so that it does not block the following ones.
  deadlineSeconds: 21600
  resources:
    requests:
      cpu: 500m
      memory: 512Mi

# On OpenShift, which assigns the IDs, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # The default policy would make the data directory accessible to the group at every start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
