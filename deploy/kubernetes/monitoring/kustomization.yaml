# For the Prometheus operator. The rules come from deploy/prometheus/alerts.yaml:
# make deploy-update regenerates them.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - servicemonitor.yaml
  - prometheusrule.yaml
