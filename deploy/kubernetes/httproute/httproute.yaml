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
      # No timeout, because a long response takes many minutes, and some gateways disconnect after 15
      # s.
      timeouts:
        request: 0s
        backendRequest: 0s
