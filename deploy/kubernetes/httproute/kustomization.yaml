# Exposes KVCA through the Gateway API. Put your Gateway and your host name into httproute.yaml. With
# the component tls, the Gateway also needs a BackendTLSPolicy.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - httproute.yaml
