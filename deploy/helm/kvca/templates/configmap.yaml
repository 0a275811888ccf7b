apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kvca.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvca.labels" . | nindent 4 }}
data:
  kvca.yaml: |
    {{- include "kvca.config" . | nindent 4 }}
