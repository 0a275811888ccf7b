# Limits the traffic to and from the KVCA pods. The kubelet's probes are not affected.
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
    # The engines in this namespace, on the ports for their API, KV events and event replay. Add a
    # namespaceSelector for another namespace, or an ipBlock for hosts.
    - to:
        - podSelector: {}
      ports:
        - port: 8000
        - port: 5557
        - port: 5657
    # DNS servers, whose location differs between clusters. A policy applies to the pod's port, which
    # is 5353 on OpenShift.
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
