{{/* A parent chart's alias replaces the chart's name, and may have capitals and _. */}}
{{- define "kvca.name" -}}
{{- default (.Chart.Name | lower | replace "_" "-") .Values.nameOverride | trunc 63 | trimSuffix "-" }}
{{- end }}

{{/* 50, so that there is room for -discovery and for the pods' numbers. */}}
{{- define "kvca.fullname" -}}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride | trunc 50 | trimSuffix "-" }}
{{- else if contains (include "kvca.name" .) .Release.Name }}
{{- .Release.Name | trunc 50 | trimSuffix "-" }}
{{- else }}
{{- printf "%s-%s" .Release.Name (include "kvca.name" .) | trunc 50 | trimSuffix "-" }}
{{- end }}
{{- end }}

{{/* The service account of the pods. */}}
{{- define "kvca.account" -}}
{{- if not (or .Values.serviceAccount.create .Values.serviceAccount.name) }}
{{- fail "serviceAccount.create is off and serviceAccount.name is empty: want the name of an existing service account" }}
{{- end }}
{{- default (include "kvca.fullname" .) .Values.serviceAccount.name }}
{{- end }}

{{- define "kvca.selector" -}}
app.kubernetes.io/name: {{ include "kvca.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "kvca.labels" -}}
{{ include "kvca.selector" . }}
app.kubernetes.io/version: {{ include "kvca.labelValue" .Chart.AppVersion }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ include "kvca.labelValue" (printf "%s-%s" .Chart.Name .Chart.Version) }}
{{- end }}

{{/* A version as a label may have it. Flux appends +REVISION to a chart's version. */}}
{{- define "kvca.labelValue" -}}
{{- replace "+" "_" . | trunc 63 | trimAll "-_." | quote }}
{{- end }}

{{/* Where one service's engines are found: k8s://[NAMESPACE/]SERVICE[:PORT][?models=...]. */}}
{{- define "kvca.discover" -}}
k8s://{{ with .namespace }}{{ . }}/{{ end }}{{ .service }}{{ with .port }}:{{ . }}{{ end }}{{ with .models }}?models={{ join "," . | urlquery | replace "%2C" "," | replace "%2F" "/" }}{{ end }}
{{- if .group }}{{ empty .models | ternary "?" "&" }}group={{ .group }}{{ end }}
{{- if .lockstep }}{{ or .models .group | empty | ternary "?" "&" }}lockstep={{ .lockstep }}{{ end }}
{{- end }}

{{/* The image's tag. Helm reads one of digits as a number, and prints a long one with an exponent. */}}
{{- define "kvca.tag" -}}
{{- $tag := .Values.image.tag }}
{{- if or (kindIs "float64" $tag) (kindIs "int64" $tag) }}
{{- int64 $tag }}
{{- else }}
{{- default .Chart.AppVersion $tag }}
{{- end }}
{{- end }}
