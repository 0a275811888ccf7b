# It has no Pod Security label, because engines run here too and few meet the
# restricted standard. The gateway's pods do.
apiVersion: v1
kind: Namespace
metadata:
  name: kvca
