nameOverride: ""
fullnameOverride: ""
replicas: 3
image:
  repository: kvca
  tag: ""
  digest: ""
  pullPolicy: ""
  pullSecrets: []
secrets:
  cluster: kvca-cluster
  keys: kvca-keys
  adminToken: ""
  readToken: false
backends: []
discovery:
  services:
    - service: vllm-engines
      port: 8000
    - service: vllm
      port: 8000
  pools: []
  podRoles: false
tls:
  secret: ""
  clientCA: false
  admin: false
config:
  log_format: json
  max_index_bytes: 96MiB
  max_kv_index_bytes: 256MiB
  body_budget: 512MiB
  drain_delay: 5s
  drain_timeout: 10m
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
terminationGracePeriodSeconds: 0
resources:
  requests:
    cpu: "1"
    memory: 1280Mi
  limits:
    memory: 1280Mi
goMemLimit: ""
ports:
  client: 8080
  admin: 8081
  gossip: 7946
  link: 7947
service:
  port: 8080
  type: ClusterIP
  annotations: {}
ingress:
  enabled: false
  className: ""
  hosts: []
  tlsSecret: ""
  annotations:
    nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-body-size: "0"
httpRoute:
  enabled: false
  parentRefs: []
  hostnames: []
picker:
  enabled: false
  from: []
serviceAccount:
  create: true
  name: ""
  annotations: {}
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
omitUserIDs: false
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
disruption:
  maxUnavailable: 1
autoscaling:
  enabled: false
  minReplicas: 3
  maxReplicas: 12
  requestsInFlight: 500
networkPolicy:
  enabled: true
  clientsFrom: []
  adminFrom:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
  agentsFrom: []
  enginesTo:
    - podSelector: {}
  enginePorts: [8000, 5557, 5657]
  dnsTo: []
  apiServerTo: []
  tracesTo: []
  extraEgress: []
monitoring:
  enabled: false
  interval: 15s
  caKey: tls.crt
  runbookBase: ""
  labels: {}
