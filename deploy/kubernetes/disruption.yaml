# Nodes leave one at a time, so that what one knew is still known by the others.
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
