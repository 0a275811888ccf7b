{{/* The services that engines are found behind. Those that values.yaml has are for charts that are told of no engine: none beside backends or pools. */}}
{{- define "kvca.services" -}}
{{- $services := .Values.discovery.services | default list }}
{{- $untouched := list (dict "service" "vllm-engines" "port" 8000) (dict "service" "vllm" "port" 8000) }}
{{- if and (or .Values.backends .Values.discovery.pools) (eq (toJson $services) (toJson $untouched)) }}
{{- $services = list }}
{{- end }}
{{- toJson $services }}
{{- end }}

{{/* The services whose endpoints the pods may read: those above, and those in config.discover. Pools follow them. */}}
{{- define "kvca.watched" -}}
{{- $services := include "kvca.services" . | fromJsonArray }}
{{- range regexFindAll `"k8s://[^"?]+` (toJson .Values.config.discover) -1 }}
{{- $path := splitList "/" (trimPrefix `"k8s://` .) }}
{{- $address := splitList ":" (last $path) }}
{{- $services = append $services (dict "namespace" (join "" (initial $path)) "service" (first $address)) }}
{{- end }}
{{- range regexFindAll `"pool://[^"?]+` (toJson (include "kvca.settings" . | fromJson).discover) -1 }}
{{- $path := splitList "/" (trimPrefix `"pool://` .) }}
{{- $services = append $services (dict "namespace" (join "" (initial $path)) "pool" (last $path)) }}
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
{{- range .Values.discovery.pools }}
{{- $found = append $found (printf "pool://%s" .) }}
{{- end }}
{{- with $found }}
{{- $_ := set $made "discover" . }}
{{- end }}
{{- mergeOverwrite $made (deepCopy .Values.config) | toYaml }}
{{- end }}

{{/* The settings in force, as JSON: the file, extraEnv over it, and extraArgs over both. A flag's value is a list. */}}
{{- define "kvca.settings" -}}
{{- $settings := include "kvca.config" . | fromYaml }}
{{- range .Values.extraEnv }}
{{- if and .value (hasPrefix "KVCA_" .name) }}
{{- $_ := set $settings (trimPrefix "KVCA_" .name | lower) .value }}
{{- end }}
{{- end }}
{{- $flags := dict }}
{{- range regexFindAll `--[a-z-]+[= ][^- ]\S*` (join " " .Values.extraArgs) -1 }}
{{- $flag := regexSplit `[= ]` . 2 }}
{{- $key := first $flag | trimPrefix "--" | replace "-" "_" }}
{{- $_ := set $flags $key (append (get $flags $key | default list) (last $flag)) }}
{{- end }}
{{- mergeOverwrite $settings $flags | toJson }}
{{- end }}

{{/* Seconds for a pod to end: drain_delay, drain_timeout, and 25 for cutting requests and leaving the cluster. */}}
{{- define "kvca.gracePeriod" -}}
{{- $settings := include "kvca.settings" . | fromJson }}
{{- $units := dict "ms" 0.001 "s" 1 "m" 60 "h" 3600 "d" 86400 }}
{{- $seconds := 25 }}
{{- range regexFindAll `[0-9.]+ *[a-z]*` (toJson (list $settings.drain_delay ($settings.drain_timeout | default "60s")) | lower) -1 }}
{{- $unit := regexFind `ms|[a-z]` . | default "s" }}
{{- $seconds = addf $seconds (mulf (regexFind `[0-9.]+` .) (get $units $unit | default 0)) }}
{{- end }}
{{- max (ceil $seconds) (.Values.terminationGracePeriodSeconds | default 0) }}
{{- end }}
