# A way in from outside by the Gateway API: name your Gateway, and your name for kvca, in
# httproute.yaml. With the component tls the Gateway also needs a BackendTLSPolicy.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - httproute.yaml
