# Makes the admin API require the token in the secret kvca-admin. kvca status in the pods sends that
# token. So does Prometheus, if the component monitoring is listed before this one. A changed token
# applies without a restart.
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
