apiVersion: v1
kind: Namespace
metadata:
  name: kvca
  labels:
    # The pods need nothing that this forbids.
    pod-security.kubernetes.io/enforce: restricted
