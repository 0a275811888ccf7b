apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: kvca
  labels:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
spec:
  parentRefs:
    - name: gateway
      namespace: gateway
  hostnames: [llm.example.com]
  rules:
    - backendRefs:
        - name: kvca
          port: 8080
      # None: a long answer takes many minutes, and some gateways cut after 15 s.
      timeouts:
        request: 0s
        backendRequest: 0s
