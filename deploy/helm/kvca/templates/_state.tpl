{{/*
The size of each pod's volume for its state directory, or "" for no volume. There is none if the
settings name another directory. The defaults are repeated here, because helm upgrade --reuse-values
takes values.yaml from the installed chart.
*/}}
{{- define "kvca.stateSize" -}}
{{- $persistence := .Values.persistence | default dict }}
{{- if and (dig "enabled" true $persistence) (not (include "kvca.settings" . | fromJson).state_dir) }}
{{- dig "size" "1Gi" $persistence }}
{{- end }}
{{- end }}

{{/* Fails with a remedy where Kubernetes would reject the StatefulSet, or leave its pods pending. */}}
{{- define "kvca.checkStateVolumes" -}}
{{- $name := include "kvca.fullname" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $hasVolumes := not (empty (dig "spec" "volumeClaimTemplates" list $installed)) }}
{{- $wantsVolumes := not (empty (include "kvca.stateSize" .)) }}
{{- if and $wantsVolumes (not $hasVolumes) (not (.Values.persistence).storageClass) }}
{{- include "listing storage classes; if that is forbidden, set persistence.storageClass" . }}
{{- end }}
{{- if and $installed (ne $hasVolumes $wantsVolumes) }}
{{- fail (printf "Kubernetes can't %s the volumes of the running StatefulSet %s: follow docs/kubernetes.md#add-the-volumes-to-a-running-installation, or set persistence.enabled=%t to keep it as it is" (ternary "add" "remove" $wantsVolumes) $name $hasVolumes) }}
{{- end }}
{{- end }}

{{/*
A template can't catch the error of a lookup, but Helm prints the template's name with it. Without a
cluster, as in helm template, the lookup has no items.
*/}}
{{- define "listing storage classes; if that is forbidden, set persistence.storageClass" -}}
{{- $classes := lookup "storage.k8s.io/v1" "StorageClass" "" "" }}
{{- if and (hasKey $classes "items") (not (regexMatch `kubernetes\.io/is-default-class":"true"` (toJson $classes.items))) }}
{{- fail "the cluster has no default StorageClass: set persistence.storageClass, or set persistence.enabled=false to manage API keys only in their Secret" }}
{{- end }}
{{- end }}
