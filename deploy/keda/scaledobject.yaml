# Scales the engines of one model by KVCA's demand, down to zero. Set the Deployment, the model and
# Prometheus' address, and apply it in the engines' namespace. docs/kubernetes.md#autoscale-engines explains the numbers.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: llama
spec:
  scaleTargetRef:
    name: llama # the engines' Deployment
  minReplicaCount: 0
  maxReplicaCount: 8
  pollingInterval: 5 # seconds; the first request waits for it
  cooldownPeriod: 900 # seconds without demand until the last engine stops
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown: # slowly, because each engine that stops loses its cache
          stabilizationWindowSeconds: 600
          policies:
            - {type: Pods, value: 1, periodSeconds: 300}
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus-operated.monitoring:9090
        query: sum(kvca_model_demand_requests{namespace="kvca", model="llama"})
        threshold: "24" # requests for each engine: three quarters of max_active
        ignoreNullValues: "false" # a missing metric is an error, and stops no engine
