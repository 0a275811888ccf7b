apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: kvca
  labels:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: kvca
      app.kubernetes.io/instance: kvca
      app.kubernetes.io/component: admin
  endpoints:
    - port: admin
      path: /metrics
      interval: 15s
      # Alerts compare the nodes of a job, so that a job has to be one cluster.
      relabelings:
        - sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_service_name]
          separator: /
          targetLabel: job
        # The operator's label endpoint would rename KVCA's to exported_endpoint.
        - action: labeldrop
          regex: endpoint
