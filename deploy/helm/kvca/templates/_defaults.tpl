{{/*
helm upgrade --reuse-values replaces values.yaml with that of the installed chart. This fills in what
the first released chart lacks, and every template that reads such a value includes it first. Under
later charts a value is absent because the user set it to null, so it stays absent.
A value added to values.yaml must either be empty by default or be filled in here.
*/}}
{{- define "kvca.fillDefaults" -}}
{{- if not (and (hasKey .Values.image "digest") (hasKey (.Values.serviceAccount | default dict) "create")) }}
{{- include "kvca.fillAbsent" (list .Values (include "kvca.laterDefaults" . | fromYaml)) }}
{{- end }}
{{- end }}

{{/* Copies into the first mapping what only the second has. Unlike merge, it keeps false and null. */}}
{{- define "kvca.fillAbsent" -}}
{{- $values := first . }}
{{- range $key, $default := last . }}
{{- if not (hasKey $values $key) }}
{{- $_ := set $values $key $default }}
{{- else if and (kindIs "map" $default) (kindIs "map" (get $values $key)) }}
{{- include "kvca.fillAbsent" (list (get $values $key) $default) }}
{{- end }}
{{- end }}
{{- end }}

{{- define "kvca.laterDefaults" -}}
ingress:
  annotations:
    nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-body-size: "0"
httpRoute: {}
serviceAccount: {create: true}
monitoring: {caKey: tls.crt}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
topologySpreadConstraints:
  - {maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway}
  - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway}
{{- end }}
