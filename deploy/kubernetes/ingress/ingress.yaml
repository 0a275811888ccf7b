apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: kvca
  labels:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
  # For ingress-nginx and OpenShift's router. Other controllers have annotations of their own for the same.
  annotations:
    # A non-streaming response is silent until it is complete. The default timeout is 60 s.
    nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
    # The same on OpenShift, where 30 s is the default.
    haproxy.router.openshift.io/timeout: 1h
    # Tokens are passed on as they come.
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
    # KVCA has its own limit, max_body_bytes. The default of ingress-nginx is 1 MiB.
    nginx.ingress.kubernetes.io/proxy-body-size: "0"
spec:
  # Without ingressClassName it is the cluster's default class.
  rules:
    - host: llm.example.com
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: kvca
                port:
                  name: client
  # For HTTPS, with a secret that has a certificate for the name:
  #tls:
  #  - hosts: [llm.example.com]
  #    secretName: llm-example-com
