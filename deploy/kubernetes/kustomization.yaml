# Three nodes that route as one. First the secrets, by the commands in
# secrets.example.yaml; then, from the repository's root:
#
#   kubectl apply -k deploy/kubernetes
#
# What engines there are stands in kvca.yaml, what may reach what in
# networkpolicy.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: kvca
resources:
  - namespace.yaml
  - serviceaccount.yaml
  - services.yaml
  - statefulset.yaml
  - disruption.yaml
  - networkpolicy.yaml
components: []
#  - autoscaling # needs prometheus-adapter with the rule that lies there
#  - monitoring # needs the Prometheus operator
#  - ingress # needs your name for the gateway in ingress.yaml there
#  - httproute # needs a Gateway, and the same in httproute.yaml there
#  - tls # needs the secret kvca-tls; after ingress
#  - admin-token # needs the secret kvca-admin; after monitoring
#  - read-token # needs read.token in that secret; after admin-token

# A changed file gives the ConfigMap another name, and so restarts the nodes one
# by one.
configMapGenerator:
  - name: kvca
    files: [kvca.yaml]

# Where you keep the image that deploy/Containerfile makes.
images:
  - name: kvca
    newName: kvca
    newTag: 0.13.0
