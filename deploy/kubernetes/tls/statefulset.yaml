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
            - name: KVCA_TLS_CERT
              value: /etc/kvca/tls/tls.crt
            - name: KVCA_TLS_KEY
              value: /etc/kvca/tls/tls.key
          volumeMounts:
            - name: tls
              mountPath: /etc/kvca/tls
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: kvca-tls
            defaultMode: 0440
