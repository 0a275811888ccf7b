apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: kvca
  labels:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: StatefulSet
    name: kvca
  minReplicas: 3
  maxReplicas: 12 # a cluster has 64 nodes at most
  metrics:
    - type: Pods
      pods:
        metric:
          name: kvca_reservations_held
        target:
          type: AverageValue
          averageValue: "500"
  behavior:
    scaleUp:
      stabilizationWindowSeconds: 0
    # A stopping node waits for its streams to finish, so scaling down is slow on purpose.
    scaleDown:
      stabilizationWindowSeconds: 300
      policies:
        - type: Pods
          value: 1
          periodSeconds: 120
