# A cluster of three KVCA nodes. First create the secrets with the commands in secrets.example.yaml.
# Then run this in the repository's root:
#
#   kubectl apply -k deploy/kubernetes
#
# kvca.yaml lists the engines, and networkpolicy.yaml lists the allowed traffic.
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
#  - autoscaling # needs prometheus-adapter with the rule in that directory
#  - monitoring # needs the Prometheus operator
#  - ingress # needs your host name in its ingress.yaml
#  - httproute # needs your Gateway and host name in its httproute.yaml
#  - tls # needs the secret kvca-tls; after ingress
#  - admin-token # needs the secret kvca-admin; after monitoring
#  - read-token # needs read.token in that secret; after admin-token

# A changed file gives the ConfigMap another name, and so restarts the nodes one
# by one.
configMapGenerator:
  - name: kvca
    files: [kvca.yaml]

# The repository of the image that you built from deploy/Containerfile.
images:
  - name: kvca
    newName: kvca
    newTag: 0.14.0
