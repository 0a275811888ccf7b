# Like most engines' pods, these run as root and do not meet the restricted standard.
apiVersion: v1
kind: Service
metadata:
  name: vllm-engines
spec:
  selector: {model: llama}
  ports:
    - {name: http-inference-api, port: 80, targetPort: api}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: llama
spec:
  replicas: 2
  selector:
    matchLabels: {model: llama}
  template:
    metadata:
      labels: {model: llama}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 600
      containers:
        - name: engine
          image: lab:engine
          ports:
            - {name: api, containerPort: 8000}
          readinessProbe:
            httpGet: {path: /health, port: api}
            periodSeconds: 2
          lifecycle:
            preStop:
              sleep: {seconds: 5}
