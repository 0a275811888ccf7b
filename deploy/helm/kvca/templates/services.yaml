# For clients. It need not be sticky: any node takes any request.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvca.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvca.labels" . | nindent 4 }}
    app.kubernetes.io/component: client
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if ne .Values.service.type "ClusterIP" }}
  type: {{ .Values.service.type }}
  {{- end }}
  selector:
    {{- include "kvca.selector" . | nindent 4 }}
  ports:
    - name: client
      port: {{ .Values.service.port }}
      targetPort: client
---
# For operators and for metrics. The network policy says who may reach it; without
# secrets.adminToken it can only be read here. Behind it is any one of the nodes, each with its own view.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvca.fullname" . }}-admin
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvca.labels" . | nindent 4 }}
    app.kubernetes.io/component: admin
spec:
  selector:
    {{- include "kvca.selector" . | nindent 4 }}
  ports:
    - name: admin
      port: {{ .Values.ports.admin }}
      targetPort: admin
---
# For the nodes themselves: the name that they join through. A node is ready once
# it knows what its peers know, so it has to find them before it is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvca.fullname" . }}-peers
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvca.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "kvca.selector" . | nindent 4 }}
  ports:
    - name: gossip
      port: {{ .Values.ports.gossip }}
      targetPort: gossip
    - name: gossip-udp
      port: {{ .Values.ports.gossip }}
      targetPort: gossip-udp
      protocol: UDP
    - name: link
      port: {{ .Values.ports.link }}
      targetPort: link
{{- if (.Values.picker).enabled }}
---
# For an InferencePool's endpointPickerRef. Any node picks for any request.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvca.fullname" . }}-picker
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvca.labels" . | nindent 4 }}
    app.kubernetes.io/component: picker
spec:
  selector:
    {{- include "kvca.selector" . | nindent 4 }}
  ports:
    - name: grpc-picker
      port: 9002
      targetPort: picker
      appProtocol: http2
{{- end }}
