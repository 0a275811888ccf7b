# Who may reach the nodes, and whom they may reach. Probes come from the node that
# the pod runs on, which no policy keeps out.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kvca
  labels:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: kvca
      app.kubernetes.io/instance: kvca
  policyTypes: [Ingress, Egress]
  ingress:
    # Clients: from anywhere, to this port only.
    - ports:
        - port: client
    # Metrics and status; changes to the fleet with the admin API's token only.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - port: admin
    # Peers. Engines that run kvca agent need to reach link, too.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: kvca
              app.kubernetes.io/instance: kvca
      ports:
        - port: gossip
        - port: gossip-udp
          protocol: UDP
        - port: link
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: kvca
              app.kubernetes.io/instance: kvca
      ports:
        - port: 7946
        - port: 7946
          protocol: UDP
        - port: 7947
    # Engines of this namespace, whatever their labels: their API, their events, and the
    # replay of those. For a namespace elsewhere add a namespaceSelector, for hosts an ipBlock.
    - to:
        - podSelector: {}
      ports:
        - port: 8000
        - port: 5557
        - port: 5657
    # Name servers, whose place differs between clusters. A policy sees the pod's port,
    # which is 5353 on OpenShift.
    - ports:
        - port: 53
        - port: 53
          protocol: UDP
        - port: 5353
        - port: 5353
          protocol: UDP
    # The API server, for discovery. It has no labels to select it by: to be
    # stricter, put its addresses here (kubectl get endpointslices -n default).
    - ports:
        - port: 443
        - port: 6443
