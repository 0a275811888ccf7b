{{- if .Values.networkPolicy.enabled }}
{{- $p := .Values.networkPolicy }}
{{- $settings := include "kvca.settings" . | fromJson }}
{{- /* The policy changes for all pods at once, so the ports of the installed revision stay open. */}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kvca.fullname" .) }}
{{- $previous := dig "spec" "template" "metadata" "annotations" "kvca/settings" "{}" $installed | fromYaml }}
{{- $ports := toStrings $p.enginePorts }}
{{- range list $settings $previous }}
{{- $ports = concat $ports (include "kvca.enginePorts" (list . $.Release.Namespace) | fromJson).ports }}
{{- end }}
{{- $env := dict }}
{{- range .Values.extraEnv }}
{{- $_ := set $env .name .value }}
{{- end }}
{{- $collector := coalesce $settings.trace_endpoint $env.OTEL_EXPORTER_OTLP_TRACES_ENDPOINT $env.OTEL_EXPORTER_OTLP_ENDPOINT }}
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
    # Clients: to this port only.
    - ports:
        - port: client
      {{- with $p.clientsFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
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
    {{- if (.Values.picker).enabled }}
    {{- if not .Values.picker.from }}
    {{- fail "picker.enabled is on and picker.from is empty: want the gateway's pods, such as [{podSelector: {}}] for this namespace" }}
    {{- end }}
    - from:
        {{- toYaml .Values.picker.from | nindent 8 }}
      ports:
        - port: picker
    {{- end }}
    {{- with $p.agentsFrom }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports:
        - port: link
    {{- end }}
    {{- with regexFindAll `bind:tcp://[^",\s]*:[0-9]+` (toJson (pick $settings "backend" "events")) -1 }}
    # Engines that connect to send their KV events.
    - ports:
        {{- range uniq . }}
        - port: {{ splitList ":" . | last }}
        {{- end }}
      {{- with $p.enginesTo }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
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
    # Name servers. A policy sees the pod's port, which is 5353 on OpenShift.
    - ports:
        - port: 53
        - port: 53
          protocol: UDP
        - port: 5353
        - port: 5353
          protocol: UDP
      {{- with $p.dnsTo }}
      to:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- if (include "kvca.watched" . | fromJsonArray) }}
    - ports:
        - port: 443
        - port: 6443
      {{- with $p.apiServerTo }}
      to:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- range include "kvca.urlPorts" (list $collector) | fromJsonArray }}
    - ports:
        - port: {{ . }}
      {{- with $p.tracesTo }}
      to:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- with $p.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
