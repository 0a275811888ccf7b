# For a parent chart that has the condition kvca.enabled. This chart does not read it.
# enabled: true

# The chart's own name in labels, and of everything that it makes; empty for
# kvca, and for the release's name with it.
nameOverride: ""
fullnameOverride: ""

# How many nodes, while autoscaling is off. A cluster has 64 at most.
replicas: 3

image:
  # Where you keep the image that deploy/Containerfile makes.
  repository: kvca
  # Its tag; empty for the chart's appVersion.
  tag: ""
  # Its digest, sha256:..., which then decides; empty for none.
  digest: ""
  # Empty leaves it to Kubernetes: Always for the tag latest, else IfNotPresent.
  pullPolicy: ""
  # Names of secrets with the registry's credentials.
  pullSecrets: []

# Names of secrets, which the chart does not make: what a release was made of is
# kept readable by Helm. The notes after the installation have the commands.
secrets:
  # Has hash.key and cluster.secret. Without them whoever reaches the pods can pose
  # as a node, so there is no switching it off.
  cluster: kvca-cluster
  # Has keys.yaml: who may use the gateway. Empty: whoever reaches it.
  keys: kvca-keys
  # Has admin.token, which the admin API then asks for. Empty: whom the network policy
  # lets through gets metrics and status, and only the pods themselves get more.
  adminToken: ""
  # That secret also has read.token, which may only read: Prometheus gets that one.
  readToken: false

# Engines by their addresses, as in kvca's own file: ID=URL, or a mapping of id, url,
# weight and so on.
backends: []

# Engines by the services that they are behind, found through EndpointSlices. As they are here
# they count only where there are no backends above.
discovery:
  # Each a mapping of service, port and, where it is not the release's, namespace. With models,
  # a list of names, the gateway knows those even while the service has no pod. With group, a name,
  # its pods get that group's share in config.group_share, such as [next=10]. With lockstep, a name,
  # its pods are ranks that step together, and are paced as one engine.
  # Name no service vllm: Kubernetes then sets VLLM_PORT=tcp://... in the engines' pods,
  # and vLLM refuses to start, unless they have enableServiceLinks: false. It is listed
  # for those who have one all the same; a service that is not there costs nothing.
  services:
    - service: vllm-engines
      port: 8000
    - service: vllm
      port: 8000
  # InferencePools, each as [NAMESPACE/]NAME. They take the place of the two services above.
  # Their targetPorts must be in networkPolicy.enginePorts.
  pools: []
  # Lets the gateway list the pods of these namespaces, to read their label llm-d.ai/role.
  # The same label on a service needs no such right.
  podRoles: false

tls:
  # A secret with tls.crt and tls.key: HTTPS for clients. Empty: HTTP.
  secret: ""
  # Clients must show a certificate that is signed by the secret's ca.crt.
  clientCA: false
  # The admin API has HTTPS of the same secret, too: the certificate then has to be
  # good for the admin service's short name as well, such as kvca-admin.
  admin: false

# Any other setting of kvca, in place of what the chart makes of the values above;
# keys are the flags' names with _ for -.
config:
  log_format: json
  # Together with 25 MB for the program, 64 MiB of remembered tokens and 64 MiB for
  # copies of one body these have to fit into the memory limit.
  max_index_bytes: 96MiB
  max_kv_index_bytes: 256MiB
  body_budget: 512MiB
  # Endpoints take a moment to leave load balancers.
  drain_delay: 5s
  # The longest answer that a rollout does not cut. A pod ends as soon as its answers have.
  drain_timeout: 10m

# Further flags of kvca serve, such as [--policy, two-phase]. A flag wins over config.
extraArgs: []

# Further variables of the container, as Kubernetes writes them.
extraEnv: []

# Further volumes and their mounts, for tokenizers or engines' certificates.
extraVolumes: []
extraVolumeMounts: []

# Pods get drain_delay, drain_timeout and 25 s to end, or this many seconds if that is more.
terminationGracePeriodSeconds: 0

# A core carries about 900 streams at once. There is no limit on it: a
# gateway that is held back for the rest of a period delays every stream.
resources:
  requests:
    cpu: "1"
    memory: 1280Mi
  limits:
    memory: 1280Mi

# GOMEMLIMIT, such as 1152MiB. Empty for nine tenths of the memory limit.
goMemLimit: ""

# The ports of the pods, 1024 or above: they have no right to others. Settings of
# addresses in config do nothing, since these win.
ports:
  client: 8080
  admin: 8081
  gossip: 7946
  link: 7947

service:
  # The port that clients use.
  port: 8080
  # ClusterIP, NodePort or LoadBalancer, of the clients' service only.
  type: ClusterIP
  # Such as those that choose a load balancer.
  annotations: {}

# A way in from outside, for clients.
ingress:
  enabled: false
  # Empty for the cluster's default class.
  className: ""
  # The names that clients use, such as [llm.example.com].
  hosts: []
  # A secret with a certificate for them. Empty: HTTP.
  tlsSecret: ""
  # These are for ingress-nginx, which by default cuts an answer that is silent for 60 s
  # and refuses bodies over 1 MiB. Other controllers have their own for the same.
  # The chart adds haproxy.router.openshift.io/timeout: 1h, unless it is given here.
  annotations:
    nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-body-size: "0"

# The same by the Gateway API. With tls.secret the Gateway also needs a BackendTLSPolicy.
httpRoute:
  enabled: false
  # The Gateway, such as [{name: gateway, namespace: gateway}].
  parentRefs: []
  # The names that clients use; empty for all that the Gateway listens for.
  hostnames: []

# The endpoint picker, for an InferencePool's endpointPickerRef: the service NAME-picker, port 9002.
picker:
  enabled: false
  # The gateway's pods, as a list of Kubernetes' peers. The network policy needs it.
  from: []

serviceAccount:
  # Without it name has to be one that is there.
  create: true
  # Empty for the chart's own name.
  name: ""
  # Annotations of the service account that the chart makes.
  annotations: {}

# Of the pods, and of the container. They fit namespaces that enforce the restricted
# standard.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532 # reads the secrets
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

# Annotations and labels of the pods, beside the chart's own.
podAnnotations: {}
podLabels: {}

# Where pods may run.
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""

# How pods are spread. Without a labelSelector they are about the chart's pods.
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway

# How many nodes may be away at once by choice.
disruption:
  maxUnavailable: 1

# Needs prometheus-adapter with the rule in deploy/kubernetes/autoscaling.
autoscaling:
  enabled: false
  minReplicas: 3
  maxReplicas: 12
  # Requests that a node has sent to engines and that are not over, on the mean.
  requestsInFlight: 500

networkPolicy:
  enabled: true
  # Who may reach the client port, as a list of Kubernetes' peers. Empty for anyone.
  clientsFrom: []
  # Who may reach the admin API, as a list of Kubernetes' peers.
  adminFrom:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
  # Who may reach link beside the nodes: engines that run kvca agent.
  agentsFrom: []
  # Where the engines are: the pods of this namespace, whatever their labels. For another
  # namespace add a namespaceSelector, for hosts an ipBlock. Empty for anywhere.
  enginesTo:
    - podSelector: {}
  # Their API, their events, and the replay of those. The ports that backends,
  # discovery.services and config name are open, too.
  enginePorts: [8000, 5557, 5657]
  # Where the name servers are; empty for anywhere, on ports 53 and 5353.
  dnsTo: []
  # Where the API server is, for discovery; empty for anywhere, on its ports.
  apiServerTo: []
  # Where the collector of config.trace_endpoint is; empty for anywhere, on its port.
  tracesTo: []
  # Further rules.
  extraEgress: []

# Needs the Prometheus operator.
monitoring:
  enabled: false
  # Time between two readings.
  interval: 15s
  # With tls.admin: what of tls.secret Prometheus trusts. The certificate itself is always
  # there. Where the secret has its authority too, as those of cert-manager, ca.crt spares
  # failed readings until Prometheus knows a renewed certificate.
  caKey: tls.crt
  # Where you host the manual's folder docs, such as https://git.example.com/kvca/blob/main/docs.
  # Each alert's runbook_url begins with it. Empty for the files of the Debian package.
  runbookBase: ""
  # Labels by which your Prometheus finds the monitor and the rules.
  labels: {}
