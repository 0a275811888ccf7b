# Scales the nodes by their requests in flight. prometheus-adapter gives that metric to Kubernetes,
# with the rule in prometheus-adapter.yaml.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - autoscaler.yaml
patches:
  # Otherwise each kubectl apply would reset the number of replicas.
  - target:
      kind: StatefulSet
      name: kvca
    patch: |
      - op: remove
        path: /spec/replicas
