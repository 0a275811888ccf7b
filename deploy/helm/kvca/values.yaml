# For a parent chart that has the condition kvca.enabled. This chart does not read it.
# enabled: true

# nameOverride replaces the chart's name, kvca, in labels. fullnameOverride replaces the name of all
# resources, which by default combines the release's name with the chart's name.
nameOverride: ""
fullnameOverride: ""

# The number of KVCA nodes, unless autoscaling is enabled. A cluster has at most 64 nodes.
replicas: 3

image:
  # The repository of the image that you built from deploy/Containerfile.
  repository: kvca
  # The image's tag. If empty, the chart's appVersion is used.
  tag: ""
  # The image's digest, sha256:..., which takes precedence over the tag.
  digest: ""
  # If empty, Kubernetes uses Always for the tag latest, and IfNotPresent for other tags.
  pullPolicy: ""
  # Names of secrets with the registry's credentials.
  pullSecrets: []

# The names of existing secrets. The chart does not create them, because Helm stores a release's
# values in readable form. The notes that Helm prints after the installation have the commands.
secrets:
  # The secret with hash.key and cluster.secret. It is required, because without it anyone who can
  # reach the pods could pose as a node.
  cluster: kvca-cluster
  # The secret with keys.yaml, which lists the tenants and their API keys. If empty, no API key is
  # required.
  keys: kvca-keys
  # The secret with admin.token, which the admin API then requires. If empty, clients that the network
  # policy allows can read metrics and status, and only the pods themselves can do more.
  adminToken: ""
  # Set this if that secret also has read.token, a read-only token. Prometheus then uses that token.
  readToken: false

# A volume for each pod's state directory. It keeps the keys that kvca key has created or revoked when
# all pods stop. Kubernetes can't change these values for a running StatefulSet.
persistence:
  # If false, the pods store nothing, so change API keys only in their secret. The chart also adds no
  # volume if you set config.state_dir.
  enabled: true
  # If empty, the cluster's default StorageClass is used. "-" selects volumes that have no class.
  storageClass: ""
  size: 1Gi

# A static list of engines, as in KVCA's configuration file. Each entry is ID=URL, or a mapping with
# id, url, weight and other settings.
backends: []

# Service discovery, which finds the engines' pods through EndpointSlices. The default services below
# are used only if backends is empty.
discovery:
  # Each entry has a service, a port, and a namespace if that differs from the release's. Optional
  # keys:
  # - models: a list of model names, which the gateway then knows even while the service has no pod.
  # - group: the pods' group for a canary release. Set its share in config.group_share, such as
  # [next=10].
  # - lockstep: a name for data-parallel ranks that run their steps together, and are throttled as one
  # engine.
  # Don't name a service vllm. Kubernetes then sets VLLM_PORT=tcp://... in the engines' pods, and vLLM
  # fails to start, unless the pods have enableServiceLinks: false. The name is listed here for
  # clusters that already have such a service. Listing a service that does not exist is harmless.
  services:
    - service: vllm-engines
      port: 8000
    - service: vllm
      port: 8000
  # InferencePools, each as [NAMESPACE/]NAME. They replace the two services above.
  # Their targetPorts must be in networkPolicy.enginePorts.
  pools: []
  # Allow the gateway to list the pods in these namespaces, so that it can read their label
  # llm-d.ai/role. If the label is on the service, this permission is not needed.
  podRoles: false

tls:
  # A secret with tls.crt and tls.key, to serve clients over HTTPS. If empty, the gateway serves HTTP.
  secret: ""
  # Require client certificates (mutual TLS) that are signed by the secret's ca.crt.
  clientCA: false
  # Also serve the admin API over HTTPS, with the same secret. The certificate must then also be valid
  # for the admin service's short name, such as kvca-admin.
  admin: false

# Any setting of kvca serve. These override the settings that the chart derives from the values above.
# The keys are the flags' names, with _ in place of -.
config:
  log_format: json
  # These three limits must fit into the container's memory limit, together with 25 MB for the
  # program, 64 MiB for cached tokens and 64 MiB for copies of one request body.
  max_index_bytes: 96MiB
  max_kv_index_bytes: 256MiB
  body_budget: 512MiB
  # How long a stopping pod keeps accepting connections, so that load balancers have time to remove
  # it.
  drain_delay: 5s
  # How long running responses may take to finish during a rollout. A pod exits as soon as they have
  # finished.
  drain_timeout: 10m

# Extra flags of kvca serve, such as [--policy, two-phase]. A flag overrides config.
extraArgs: []

# Extra environment variables for the container, in Kubernetes' format.
extraEnv: []

# Extra volumes and their mounts, for tokenizers or engines' certificates.
extraVolumes: []
extraVolumeMounts: []

# The grace period is drain_delay plus drain_timeout plus 25 s, or this many seconds if that is
# longer.
terminationGracePeriodSeconds: 0

# docs/install.md says how many cores a node needs. There is no CPU limit, because CPU throttling delays
# every stream.
resources:
  requests:
    cpu: "1"
    memory: 1280Mi
  limits:
    memory: 1280Mi

# GOMEMLIMIT, such as 1152MiB. If empty, it is 90 % of the memory limit.
goMemLimit: ""

# The pods' ports. They must be 1024 or above, because the pods are unprivileged. These ports override
# any addresses in config.
ports:
  client: 8080
  admin: 8081
  gossip: 7946
  link: 7947

service:
  # The port that clients use.
  port: 8080
  # ClusterIP, NodePort or LoadBalancer, for the client service only.
  type: ClusterIP
  # Annotations of the client service, such as those that select a load balancer.
  annotations: {}

# An Ingress for clients outside the Kubernetes cluster.
ingress:
  enabled: false
  # If empty, the cluster's default ingress class is used.
  className: ""
  # The host names that clients use, such as [llm.example.com].
  hosts: []
  # A secret with a certificate for these hosts. If empty, the Ingress serves HTTP.
  tlsSecret: ""
  # These annotations are for ingress-nginx, which by default disconnects a response that is silent
  # for 60 s, and rejects bodies over 1 MiB. Other controllers have equivalent annotations. The chart
  # adds haproxy.router.openshift.io/timeout: 1h, unless you set it here.
  annotations:
    nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-body-size: "0"

# An HTTPRoute of the Gateway API, as an alternative to the Ingress. With tls.secret, the Gateway also
# needs a BackendTLSPolicy.
httpRoute:
  enabled: false
  # The Gateway, such as [{name: gateway, namespace: gateway}].
  parentRefs: []
  # The host names that clients use. If empty, the route matches all of the Gateway's host names.
  hostnames: []

# The endpoint picker, for an InferencePool's endpointPickerRef: the service NAME-picker, port 9002.
picker:
  enabled: false
  # The pods of the gateway that calls the picker, as a list of NetworkPolicy peers. The network
  # policy needs this list.
  from: []

serviceAccount:
  # If false, name must be an existing service account.
  create: true
  # If empty, the name of the chart's other resources is used.
  name: ""
  # Annotations of the service account that the chart creates.
  annotations: {}

# The security contexts of the pods and the container. They meet the restricted Pod Security Standard.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532 # reads the secrets, and writes the state
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# Leaves runAsUser, runAsGroup and fsGroup out of podSecurityContext, for a platform that
# assigns them, as OpenShift does.
omitUserIDs: false

# Extra annotations and labels for the pods.
podAnnotations: {}
podLabels: {}

# Where pods may run.
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""

# How pods are spread. A constraint without a labelSelector applies to the chart's pods.
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway

# The PodDisruptionBudget: how many nodes may be down at once during voluntary disruptions.
disruption:
  maxUnavailable: 1

# Needs prometheus-adapter with the rule in deploy/kubernetes/autoscaling.
autoscaling:
  enabled: false
  minReplicas: 3
  maxReplicas: 12
  # The target for the average number of requests that a node has in flight at the engines.
  requestsInFlight: 500

networkPolicy:
  enabled: true
  # Who may reach the client port, as a list of NetworkPolicy peers. If empty, anyone may.
  clientsFrom: []
  # Who may reach the admin API, as a list of NetworkPolicy peers.
  adminFrom:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
  # Who may reach the link port besides the nodes: the engine pods that run kvca agent.
  agentsFrom: []
  # Where the engines are. The default allows all pods in this namespace. Add a namespaceSelector for
  # another namespace, or an ipBlock for hosts. If empty, any destination is allowed.
  enginesTo:
    - podSelector: {}
  # The engines' ports for the API, KV events and event replay. The ports in backends,
  # discovery.services and config are allowed too.
  enginePorts: [8000, 5557, 5657]
  # Where the DNS servers are. If empty, any destination is allowed on ports 53 and 5353.
  dnsTo: []
  # Where the Kubernetes API server is, for service discovery. If empty, any destination is allowed on
  # its ports.
  apiServerTo: []
  # Where the collector of config.trace_endpoint is. If empty, any destination is allowed on its port.
  tracesTo: []
  # Extra egress rules.
  extraEgress: []

# Needs the Prometheus operator.
monitoring:
  enabled: false
  # The scrape interval.
  interval: 15s
  # With tls.admin: the key in tls.secret whose certificate Prometheus trusts. tls.crt always exists.
  # If the secret also has its CA, as cert-manager's secrets do, use ca.crt. Scrapes then don't fail
  # after a renewal while Prometheus still has the old certificate.
  caKey: tls.crt
  # The URL at which you host the manual's docs directory, such as
  # https://git.example.com/kvca/blob/main/docs. Each alert's runbook_url begins with it. If empty,
  # the links point to the files of the Debian package.
  runbookBase: ""
  # The labels by which your Prometheus selects the ServiceMonitor and the PrometheusRule.
  labels: {}
