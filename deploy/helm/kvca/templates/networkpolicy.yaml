{{- if .Values.networkPolicy.enabled }}
{{- $p := .Values.networkPolicy }}
{{- $ports := list }}
{{- range $p.enginePorts }}
{{- $ports = append $ports (int .) }}
{{- end }}
{{- range (include "kvca.watched" . | fromJsonArray) }}
{{- if and .port (not (kindIs "string" .port)) }}
{{- $ports = append $ports (int .port) }}
{{- end }}
{{- end }}
# Who may reach the nodes, and whom they may reach. Probes come from the node that
# the pod runs on, which no policy keeps out.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kvca.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvca.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "kvca.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    # Clients: from anywhere, to this port only.
    - ports:
        - port: client
    {{- with $p.adminFrom }}
    # Metrics and status; changes to the fleet with the admin API's token only.
    - from:
        {{- toYaml . | nindent 8 }}
      ports:
        - port: admin
    {{- end }}
    - from:
        - podSelector:
            matchLabels:
              {{- include "kvca.selector" . | nindent 14 }}
      ports:
        - port: gossip
        - port: gossip-udp
          protocol: UDP
        - port: link
    {{- with $p.agentsFrom }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports:
        - port: link
    {{- end }}
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "kvca.selector" . | nindent 14 }}
      ports:
        - port: {{ .Values.ports.gossip }}
        - port: {{ .Values.ports.gossip }}
          protocol: UDP
        - port: {{ .Values.ports.link }}
    - ports:
        {{- range uniq $ports }}
        - port: {{ . }}
        {{- end }}
      {{- with $p.enginesTo }}
      to:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - to:
        {{- toYaml $p.dnsTo | nindent 8 }}
      ports:
        - port: 53
        - port: 53
          protocol: UDP
    {{- if (include "kvca.watched" . | fromJsonArray) }}
    - ports:
        - port: 443
        - port: 6443
      {{- with $p.apiServerTo }}
      to:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- with $p.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
