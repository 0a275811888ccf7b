# As many nodes as requests in flight need. Prometheus-adapter gives the figure to
# Kubernetes, by the rule in prometheus-adapter.yaml.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - autoscaler.yaml
patches:
  # Or each apply would set the number back.
  - target:
      kind: StatefulSet
      name: kvca
    patch: |
      - op: remove
        path: /spec/replicas
