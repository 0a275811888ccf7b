# Nodes stop one at a time, so that the other nodes keep the routing state.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvca
  labels:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: kvca
      app.kubernetes.io/instance: kvca
