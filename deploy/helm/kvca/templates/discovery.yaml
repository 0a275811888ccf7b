{{- /* What discovery reads, once in each namespace that has engines. */}}
{{- $spaces := list }}
{{- $withPools := list }}
{{- range (include "kvca.watched" . | fromJsonArray) }}
{{- $spaces = append $spaces (default $.Release.Namespace .namespace) }}
{{- if .pool }}
{{- $withPools = append $withPools (last $spaces) }}
{{- end }}
{{- end }}
{{- range uniq $spaces }}
{{- $name := printf "%s-discovery" (include "kvca.fullname" $) }}
{{- /* Releases of one name in several namespaces may watch the same engines. */}}
{{- if ne . $.Release.Namespace }}
{{- $name = printf "%s.%s" $name $.Release.Namespace }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ quote . }}
  labels:
    {{- include "kvca.labels" $ | nindent 4 }}
rules:
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, list, watch]
  {{- if has . $withPools }}
  - apiGroups: [inference.networking.k8s.io]
    resources: [inferencepools]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch]
  {{- else if $.Values.discovery.podRoles }}
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ quote . }}
  labels:
    {{- include "kvca.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "kvca.account" $ }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
