# The admin API asks for the token in the secret kvca-admin, in the pods kvca status
# gives it, and Prometheus too where the component monitoring stands before this one.
# A changed token is taken over without a restart.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: statefulset.yaml
  - target:
      kind: ServiceMonitor
      name: kvca
    patch: |-
      - op: add
        path: /spec/endpoints/0/authorization
        value:
          credentials:
            name: kvca-admin
            key: admin.token
