# What the secrets look like. Nothing applies this file, and kvca refuses the
# placeholders. Make real ones once, and keep them: the hash key is never changed.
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
# Without the program at hand the image makes the key: docker run --rm IMAGE key.
# Changed keys and cluster secrets reach the pods within a minute or two, and are
# taken over without a restart.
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
