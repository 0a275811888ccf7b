nameOverride: ""
fullnameOverride: ""
replicas: 3
image:
  repository: kvca
  tag: ""
  pullPolicy: ""
  pullSecrets: []
secrets:
  cluster: kvca-cluster
  keys: kvca-keys
  adminToken: ""
backends: []
discovery:
  services:
    - service: vllm
      port: 8000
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
  drain_timeout: 60s
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
terminationGracePeriodSeconds: 90
resources:
  requests:
    cpu: "1"
    memory: 1280Mi
  limits:
    memory: 1280Mi
goMemLimit: 1152MiB
ports:
  client: 8080
  admin: 8081
  gossip: 7946
  link: 7947
service:
  port: 8080
  type: ClusterIP
  annotations: {}
serviceAccount:
  annotations: {}
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
disruption:
  maxUnavailable: 1
autoscaling:
  enabled: false
  minReplicas: 3
  maxReplicas: 12
  requestsInFlight: 500
networkPolicy:
  enabled: true
  adminFrom:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
  agentsFrom: []
  enginesTo:
    - podSelector:
        matchLabels:
          app.kubernetes.io/name: vllm
  enginePorts: [8000, 5557, 5657]
  dnsTo:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: kube-system
    - ipBlock:
        cidr: 169.254.20.10/32
  apiServerTo: []
  extraEgress: []
monitoring:
  enabled: false
  interval: 15s
  labels: {}
