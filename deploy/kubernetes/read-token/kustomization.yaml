# Prometheus gets a token of its own, which may only read: read.token in the secret
# kvca-admin. It stands after the components monitoring and admin-token.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: statefulset.yaml
  - target:
      kind: ServiceMonitor
      name: kvca
    patch: |-
      - op: replace
        path: /spec/endpoints/0/authorization/credentials/key
        value: read.token
