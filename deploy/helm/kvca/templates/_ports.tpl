{{/* The ports of all URLs in a value of any shape, as a JSON list. Addresses after bind: are left out. */}}
{{- define "kvca.urlPorts" -}}
{{- $ports := list }}
{{- $defaults := dict "http" "80" "h2c" "80" "https" "443" }}
{{- range regexFindAll `(bind:)?(https?|h2c|tcp|dns)://[^"/?,&\s]+` (toRawJson .) -1 }}
{{- $port := regexFind `:[0-9]+$` . | trimPrefix ":" | default (get $defaults (splitList ":" . | first)) }}
{{- if and $port (not (hasPrefix "bind:" .)) }}
{{- $ports = append $ports $port }}
{{- end }}
{{- end }}
{{- toJson $ports }}
{{- end }}

{{/*
The engines' ports in some settings; the argument is a list of those and the release's namespace. The
result is JSON: "ports" has numbers and containers' port names as texts, "unknown" the sources whose
port can't be told. A policy applies to the pods' ports, so a service's port name is looked up.
*/}}
{{- define "kvca.enginePorts" -}}
{{- $settings := first . }}
{{- $namespace := last . }}
{{- $ports := include "kvca.urlPorts" (pick $settings "backend" "discover" "events") | fromJsonArray }}
{{- $unknown := regexFindAll `(srv|file|pool):[^"?,\s]+` (toJson $settings.discover) -1 | default list }}
{{- range $source := regexFindAll `k8s://[^"?,\s]+` (toJson $settings.discover) -1 }}
{{- $path := splitList "/" (trimPrefix "k8s://" $source) }}
{{- $address := splitList ":" (last $path) }}
{{- $port := join "" (rest $address) }}
{{- if not (atoi $port) }}
{{- $service := lookup "v1" "Service" (join "" (initial $path) | default $namespace) (first $address) }}
{{- $offered := dig "spec" "ports" list $service }}
{{- $target := "" }}
{{- range $offered }}
{{- if or (eq (.name | default "") ($port | default "http")) (and (not $port) (eq (len $offered) 1)) }}
{{- $target = toString .targetPort }}
{{- end }}
{{- end }}
{{- if not $target }}
{{- $unknown = append $unknown $source }}
{{- end }}
{{- /* Without the service, the best guess is a container's port of the same name. */}}
{{- $port = $target | default ($port | default "http" | regexFind `^[a-z0-9-]{1,15}$`) }}
{{- end }}
{{- $ports = append $ports $port }}
{{- end }}
{{- dict "ports" (compact $ports) "unknown" $unknown | toJson }}
{{- end }}
