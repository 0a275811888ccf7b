# For clients. It need not be sticky: any node takes any request.
apiVersion: v1
kind: Service
metadata:
  name: kvca
  labels:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
    app.kubernetes.io/component: client
spec:
  selector:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
  ports:
    - name: client
      port: 8080
      targetPort: client
---
# For operators and for metrics. networkpolicy.yaml says who may reach this service. Without the
# component admin-token, it is read-only. Each request reaches any one of the nodes, which shows its
# own view.
apiVersion: v1
kind: Service
metadata:
  name: kvca-admin
  labels:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
    app.kubernetes.io/component: admin
spec:
  selector:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
  ports:
    - name: admin
      port: 8081
      targetPort: admin
---
# The headless service through which the nodes join the cluster. A node becomes ready only after it
# has synced with its peers, so this service also lists pods that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: kvca-peers
  labels:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
  ports:
    - name: gossip
      port: 7946
      targetPort: gossip
    - name: gossip-udp
      port: 7946
      targetPort: gossip-udp
      protocol: UDP
    - name: link
      port: 7947
      targetPort: link
