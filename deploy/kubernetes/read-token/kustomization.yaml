# Gives Prometheus a read-only token, read.token in the secret kvca-admin. List this component after
# monitoring and admin-token.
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
