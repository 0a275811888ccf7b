# HTTPS for clients, by the secret kvca-tls (cert-manager writes such ones). Renewed
# certificates are taken over without a restart. Clients that
# must show a certificate need KVCA_TLS_CLIENT_CA with a file of authorities. An Ingress is
# told of it where the component ingress stands before this one.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: statefulset.yaml
  - target:
      kind: Ingress
      name: kvca
    patch: |-
      - op: add
        path: /metadata/annotations/nginx.ingress.kubernetes.io~1backend-protocol
        value: HTTPS
