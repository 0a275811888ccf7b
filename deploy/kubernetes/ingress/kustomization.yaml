# A way in from outside by an Ingress: put your name for the gateway into ingress.yaml.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - ingress.yaml
