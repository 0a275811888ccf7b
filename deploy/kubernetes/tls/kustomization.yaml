# HTTPS for clients, by the secret kvca-tls (cert-manager writes such ones). Renewed
# certificates are taken over without a restart. Clients that
# must show a certificate need KVCA_TLS_CLIENT_CA with a file of authorities.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: statefulset.yaml
