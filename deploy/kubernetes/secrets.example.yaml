# Examples of the secrets. Nothing applies this file, and kvca rejects the placeholders. Create real
# secrets once, and keep them, because the hash key must not change.
#
#   umask 077
#   kubectl create namespace kvca
#   head -c 16 /dev/urandom > hash.key
#   head -c 32 /dev/urandom | base64 > cluster.secret
#   kubectl -n kvca create secret generic kvca-cluster --from-file=hash.key --from-file=cluster.secret
#   kvca key --keys-file keys.yaml --tenant acme > acme.key
#   kubectl -n kvca create secret generic kvca-keys --from-file=keys.yaml
#   head -c 32 /dev/urandom | base64 > admin.token
#   kubectl -n kvca create secret generic kvca-admin --from-file=admin.token   # for the component admin-token
#   # with --from-file=read.token, made in the same way, for the component read-token
#   kubectl -n kvca create secret tls kvca-tls --cert=tls.crt --key=tls.key   # for the component tls
#
# If you don't have the kvca binary, create the key with the image: docker run --rm IMAGE key. Changed
# keys and cluster secrets reach the pods within a minute or two, and apply without a restart.
apiVersion: v1
kind: Secret
metadata:
  name: kvca-cluster
  namespace: kvca
stringData:
  hash.key: REPLACE with 32 hex digits
  cluster.secret: REPLACE
---
apiVersion: v1
kind: Secret
metadata:
  name: kvca-keys
  namespace: kvca
stringData:
  # Only hashes of keys are kept.
  keys.yaml: |
    tenants:
      - name: team-a
        keys: ["sha256:REPLACE"]
        models: ["*"]
---
apiVersion: v1
kind: Secret
metadata:
  name: kvca-admin
  namespace: kvca
stringData:
  admin.token: REPLACE
  read.token: REPLACE
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: kvca-tls
  namespace: kvca
stringData:
  tls.crt: REPLACE
  tls.key: REPLACE
