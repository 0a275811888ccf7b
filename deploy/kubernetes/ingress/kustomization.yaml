# Exposes KVCA through an Ingress. Put your host name into ingress.yaml.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - ingress.yaml
