{{/* The services that engines are found behind. Those that values.yaml has are for charts that are told of no engine: none beside the value backends. */}}
{{- define "kvca.services" -}}
{{- $services := .Values.discovery.services | default list }}
{{- $untouched := list (dict "service" "vllm-engines" "port" 8000) (dict "service" "vllm" "port" 8000) }}
{{- if and .Values.backends (eq (toJson $services) (toJson $untouched)) }}
{{- $services = list }}
{{- end }}
{{- toJson $services }}
{{- end }}

{{/* The services whose endpoints the pods may read: those above, and those in config.discover. */}}
{{- define "kvca.watched" -}}
{{- $services := include "kvca.services" . | fromJsonArray }}
{{- range regexFindAll `"k8s://[^"?]+` (toJson .Values.config.discover) -1 }}
{{- $path := splitList "/" (trimPrefix `"k8s://` .) }}
{{- $address := splitList ":" (last $path) }}
{{- $services = append $services (dict "namespace" (join "" (initial $path)) "service" (first $address) "port" (atoi (last $address))) }}
{{- end }}
{{- toJson $services }}
{{- end }}

{{/* kvca's own file: what follows from the values, and over it the value config. */}}
{{- define "kvca.config" -}}
{{- $admin := printf "%s-admin" (include "kvca.fullname" .) }}
{{- $space := printf "%s.%s" $admin .Release.Namespace }}
{{- $made := dict
  "admin_name" (list $admin $space (printf "%s.svc" $space) (printf "%s.svc.cluster.local" $space))
  "join" (list (printf "%s-peers:%v" (include "kvca.fullname" .) .Values.ports.gossip))
  "cluster_secret_file" "/etc/kvca/secrets/cluster.secret"
  "hash_key_file" "/etc/kvca/secrets/hash.key" }}
{{- if .Values.secrets.keys }}
{{- $_ := set $made "keys_file" "/etc/kvca/secrets/keys.yaml" }}
{{- end }}
{{- with .Values.backends }}
{{- $_ := set $made "backend" . }}
{{- end }}
{{- $found := list }}
{{- range (include "kvca.services" . | fromJsonArray) }}
{{- $found = append $found (include "kvca.discover" .) }}
{{- end }}
{{- with $found }}
{{- $_ := set $made "discover" . }}
{{- end }}
{{- mergeOverwrite $made (deepCopy .Values.config) | toYaml }}
{{- end }}
