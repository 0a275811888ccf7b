apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvca
spec:
  template:
    spec:
      containers:
        - name: kvca
          env:
            - name: KVCA_ADMIN_READ_TOKEN_FILE
              value: /etc/kvca/admin/read.token
