# docs/operate/kubernetes.rst explains how to install and operate the chart.

# An image built from licraft's Containerfile. The default tag is the chart's appVersion.
image:
  repository: licraft
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of servers, from 1 to 9. Change it with `helm upgrade`, not with `kubectl scale`.
replicas: 3

# The pool's name, to which license files are bound. Default: the release's name. It cannot change.
pool: ""

# Pods with empty volumes create a new pool only within 15 minutes of `helm install` or `allowedAt`.
bootstrap:
  # Set this to the current time, `date -u +%FT%TZ`, to create a pool with `helm template` or
  # Argo CD, or after all volumes were lost. In that case, read docs/operate/kubernetes.rst first.
  allowedAt: ""
  # First wait for lease + ttl (63 s), until any seats from an earlier pool have expired.
  delay: true

# The text of the vendor's public key and of the license file: use `--set-file`. The license is
# optional, and can be installed later.
vendorKey: ""
license: ""

# Whether the servers use HTTPS. With `false`, anyone on the cluster's network can read the access
# tokens. Default: what the installed pool uses, or else true, unless publicUrl begins with http://.
# `helm template` and Argo CD cannot see the installed pool, so they need this value.
https: null

# Your own Secrets, instead of those that the chart creates. Set all but `license` if you use
# `helm template` or Argo CD, which cannot keep generated values.
existingSecrets:
  # Keys: vendor.pub and, optionally, pool.lic.
  license: ""
  # Keys: admin.token, client.token and pool.secret.
  credentials: ""
  # Keys: ca.crt, tls.crt and tls.key, as cert-manager writes them.
  peerTls: ""
  # The same keys, for HTTPS.
  apiTls: ""

# Further keys for the servers' configuration file (docs/reference/configuration.rst), such as `ttl`
# or `notify`. Use absolute paths, and mount the files with extraVolumes and extraVolumeMounts.
# These keys go into a ConfigMap, so mount a proxy's password from a Secret:
#   outbound: {proxy: "http://user@proxy:3128", proxy_password_file: /etc/licraft/proxy/password}
config: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The URL that clients use. Default: the ingress if it is enabled, or else the client service.
publicUrl: ""

service:
  type: ClusterIP
  port: 7700
  annotations: {}
  # `ClientIP` sends all connections from one address to one server, which makes limits faster. Their
  # retries then reach another server only once this one fails its readiness probe.
  sessionAffinity: ""
  # For the types NodePort and LoadBalancer. `Local` lets the servers see their clients' addresses.
  externalTrafficPolicy: ""
  nodePort: null
  # For the type LoadBalancer.
  loadBalancerClass: ""
  loadBalancerSourceRanges: []

ingress:
  enabled: false
  className: ""
  host: ""
  path: /
  # The Secret with the TLS certificate for `host`. It is optional only with `https: false`.
  tlsSecret: ""
  annotations: {}

# A Gateway API route, instead of the ingress. Its host and path are those of `publicUrl`.
httpRoute:
  enabled: false
  # The gateways, such as [{name: public, namespace: gateways}].
  parentRefs: []
  # 0s turns off the gateway's time limit, which would end waiting checkouts and event streams.
  # GKE rejects the field: set it to null there.
  timeouts: {request: 0s}

# Requires the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

persistence:
  size: 2Gi
  # Default: the cluster's default storage class.
  storageClass: ""

scaleDown:
  # How long the hook may take to drain and remove servers: allow 2 * ttl. Helm's own --timeout
  # (5m by default) must be longer.
  timeoutSeconds: 240
  # Reject a `kubectl scale` that would delete servers. This installs a ValidatingAdmissionPolicy,
  # which needs cluster-wide permissions.
  guard: false

podDisruptionBudget:
  enabled: true

# `required` never puts two servers on one node. `preferred` does if it has to, and `none` leaves
# the placement to the scheduler. A podAntiAffinity in `affinity` replaces this setting.
antiAffinity: preferred
# The hook also follows its nodeAffinity.
affinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""

# Avoid a CPU limit: a throttled server can lose its lease.
resources:
  requests: {cpu: 100m, memory: 256Mi}

# How long a pod must be ready before a rolling update continues.
minReadySeconds: 10
# How long a terminating pod keeps serving, so that services and ingresses can stop using it first.
shutdownDelaySeconds: 5

podAnnotations: {}
podLabels: {}
# An existing service account for the pods. They get no token for it.
serviceAccountName: ""
# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 7700
  runAsGroup: 7700
  fsGroup: 7700
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

clusterDomain: cluster.local
# The name of the StatefulSet and the client service. Default: the release's name, followed by
# `-licraft` unless it contains that word. It cannot change.
fullnameOverride: ""
