# See docs/guides/cluster/kubernetes.md. values.schema.json rejects unsafe combinations.

image:
  # Required. Build the image with `make image` and push it to your registry.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

# Origin for every host without a [[site]], such as http://shop:8000. Set this, `config` or both.
origin: ""
# TOML with the sections [[site]], [origin], [cache], [policy] and [https].
# Pods apply changes to `origin` and `config` without a restart.
config: ""
# Names of Secrets with files for `config`, mounted at /etc/neurocache/secrets/NAME.
secrets: []
# Further options of `neurocache serve`, such as --access-log. A change restarts the pods.
extraArgs: []
# Addresses and networks of the ingress controller or load balancer in front of the pods.
trustedProxies: []

# Number of pods. With Raft, at least `voters`.
replicas: 3
# Number of pods that vote in Raft: 3, 5 or 7. It cannot change after the installation.
voters: 3
# Cache size of each pod, in MiB or GiB.
cacheSize: 4GiB

persistence:
  # One volume for each pod. Required with Raft, which must not lose its log.
  enabled: true
  # In Gi or Ti, and at least 1 GiB more than `cacheSize`.
  size: 8Gi
  # Default: the cluster's default class.
  storageClass: ""

etcd:
  # HOST:PORT of the members of an existing etcd, which then replaces the built-in Raft.
  endpoints: []
  # Name of a Secret with ca.crt, and optionally tls.crt and tls.key, or username and password.
  secret: ""
  # Connect without TLS instead.
  insecure: false

# Name of a Secret with ca.pem, ca.key, token and purge-token. Default: the chart generates one.
# Required with `helm template` and Argo CD, where every rendering would generate a new one.
existingSecret: ""

service:
  type: ClusterIP
  # With NodePort and LoadBalancer: `Local` preserves the clients' addresses, `Cluster` does not.
  externalTrafficPolicy: Cluster
  annotations: {}

networkPolicy:
  # Allow cluster traffic only between the pods, and close the admin port.
  enabled: true
  # NetworkPolicy peers that may connect to the admin port, such as Prometheus.
  adminFrom: []

serviceMonitor:
  # Requires the Prometheus Operator, and Prometheus in `networkPolicy.adminFrom`.
  enabled: false
  labels: {}

# The node sizes the in-memory part of its cache from the memory limit. It trains GPT-2 only while
# 415 MiB are available.
resources:
  requests:
    cpu: 250m
    memory: 1Gi
  limits:
    memory: 1Gi

# Whether pods on different Kubernetes nodes are `preferred` or `required`.
antiAffinity: preferred
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
podAnnotations: {}
# DNS domain of the Kubernetes cluster. With Raft, it cannot change after the installation.
clusterDomain: cluster.local
