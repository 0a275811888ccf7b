{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "kvca.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvca.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "kvca.selector" . | nindent 6 }}
      app.kubernetes.io/component: admin
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ .Values.monitoring.interval }}
      # Alerts compare the nodes of a job, so that a job has to be one cluster.
      relabelings:
        - sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_service_name]
          separator: /
          targetLabel: job
        # The operator's label endpoint would rename KVCA's to exported_endpoint.
        - action: labeldrop
          regex: endpoint
      {{- if and .Values.tls.secret .Values.tls.admin }}
      scheme: https
      tlsConfig:
        serverName: {{ include "kvca.fullname" . }}-admin
        ca:
          secret:
            name: {{ .Values.tls.secret }}
            key: {{ .Values.monitoring.caKey }}
      {{- end }}
      {{- with .Values.secrets.adminToken }}
      authorization:
        credentials:
          name: {{ . }}
          key: {{ if $.Values.secrets.readToken }}read.token{{ else }}admin.token{{ end }}
      {{- end }}
{{- with .Files.Get "files/alerts.yaml" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "kvca.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "kvca.labels" $ | nindent 4 }}
    {{- with $.Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $installed := "file:///usr/share/doc/kvca/docs" }}
  {{- . | replace $installed ($.Values.monitoring.runbookBase | default $installed | trimSuffix "/") | nindent 2 }}
{{- end }}
{{- end }}
