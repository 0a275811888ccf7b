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
            - name: KVCA_ADMIN_TOKEN_FILE
              value: /etc/kvca/admin/admin.token
            # For kvca status in the pod.
            - name: KVCA_TOKEN_FILE
              value: /etc/kvca/admin/admin.token
          volumeMounts:
            - name: admin
              mountPath: /etc/kvca/admin
              readOnly: true
      volumes:
        - name: admin
          secret:
            secretName: kvca-admin
            defaultMode: 0440
