{{- /*
Pods of the charts up to kvca 0.2.0 read their settings from this ConfigMap. It stays unchanged until
a rollout has replaced all of them, so that they can be created again meanwhile.
*/}}
{{- $name := include "kvca.fullname" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $rolling := ne (dig "status" "currentRevision" "" $installed) (dig "status" "updateRevision" "" $installed) }}
{{- if or $rolling (dig "spec" "template" "metadata" "annotations" "kvca/config" "" $installed) }}
{{- $map := lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- if eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $map) .Release.Name }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvca.labels" . | nindent 4 }}
data: {{ toJson $map.data }}
{{- end }}
{{- end }}
