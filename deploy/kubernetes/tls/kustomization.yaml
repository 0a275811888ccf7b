# Serves clients over HTTPS, with the secret kvca-tls, which cert-manager can create. Renewed
# certificates apply without a restart. To require client certificates, set KVCA_TLS_CLIENT_CA to a
# file with CA certificates. If the component ingress is listed before this one, the Ingress uses
# HTTPS to the pods.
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
