apiVersion: v1
kind: ServiceAccount
metadata:
  name: kvca
  labels:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
automountServiceAccountToken: false
---
# The permissions that service discovery needs. Create this Role in each namespace that has engines.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kvca-discovery
  labels:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
rules:
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kvca-discovery
  labels:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kvca-discovery
subjects:
  - kind: ServiceAccount
    name: kvca
    namespace: kvca
