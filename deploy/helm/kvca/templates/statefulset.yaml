{{- include "kvca.checkStateVolumes" . }}
{{- $stateSize := include "kvca.stateSize" . }}
# A StatefulSet for its stable names: which node owns which backend follows from
# them, so a pod that returns under its name owns what it owned.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "kvca.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvca.labels" . | nindent 4 }}
spec:
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ .Values.replicas }}
  {{- end }}
  serviceName: {{ include "kvca.fullname" . }}-peers
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      {{- include "kvca.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "kvca.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # The settings are part of the pod, so each revision keeps its own. Helm would
        # change or delete a ConfigMap while pods of the last revision need it.
        kvca/settings: |
          {{- include "kvca.config" . | nindent 10 }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "kvca.account" . }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . }}
        {{- end }}
      {{- end }}
      # Discovery asks the API server, nothing else does.
      automountServiceAccountToken: {{ not (empty (include "kvca.watched" . | fromJsonArray)) }}
      # Variables that are made of services' names (KVCA_PORT) look like settings.
      enableServiceLinks: false
      {{- if and .Values.tls.secret .Values.tls.admin }}
      # So that kvca status in a pod finds that pod by a name of the certificate.
      hostAliases:
        - ip: 127.0.0.1
          hostnames:
            - {{ include "kvca.fullname" . }}-admin
      {{- end }}
      terminationGracePeriodSeconds: {{ include "kvca.gracePeriod" . }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      securityContext:
        {{- if .Values.omitUserIDs }}
        {{- omit (.Values.podSecurityContext | default dict) "runAsUser" "runAsGroup" "fsGroup" | toYaml | nindent 8 }}
        {{- else }}
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
        {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{- toYaml . | nindent 10 }}
          {{- if not .labelSelector }}
          labelSelector:
            matchLabels:
              {{- include "kvca.selector" $ | nindent 14 }}
          {{- end }}
        {{- end }}
      {{- end }}
      containers:
        - name: kvca
          image: {{ printf "%s:%s" .Values.image.repository (include "kvca.tag" .) }}{{ with .Values.image.digest }}@{{ . }}{{ end }}
          # kubectl describe then shows why the settings were refused.
          terminationMessagePolicy: FallbackToLogsOnError
          {{- with .Values.image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          args:
            - serve
            - --config
            - /etc/kvca/config/kvca.yaml
            {{- if $stateSize }}
            - --state-dir=/var/lib/kvca
            {{- end }}
            {{- with .Values.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            - name: KVCA_NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: KVCA_ADVERTISE
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            # Kubernetes 1.35 and later give pods this label; empty counts as unset.
            - name: KVCA_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: KVCA_LISTEN
              value: {{ printf ":%v" .Values.ports.client | quote }}
            - name: KVCA_ADMIN
              value: {{ printf ":%v" .Values.ports.admin | quote }}
            - name: KVCA_GOSSIP
              value: {{ printf ":%v" .Values.ports.gossip | quote }}
            - name: KVCA_LINK
              value: {{ printf ":%v" .Values.ports.link | quote }}
            {{- if (.Values.picker).enabled }}
            - name: KVCA_PICKER
              value: "[::]:9002"
            {{- if .Values.networkPolicy.enabled }}
            # The network policy lets only picker.from reach that port.
            - name: KVCA_PICKER_OPEN
              value: "true"
            {{- end }}
            {{- end }}
            {{- with .Values.goMemLimit }}
            - name: GOMEMLIMIT
              value: {{ . | quote }}
            {{- end }}
            {{- if .Values.tls.secret }}
            - name: KVCA_TLS_CERT
              value: /etc/kvca/tls/tls.crt
            - name: KVCA_TLS_KEY
              value: /etc/kvca/tls/tls.key
            {{- if .Values.tls.clientCA }}
            - name: KVCA_TLS_CLIENT_CA
              value: /etc/kvca/tls/ca.crt
            {{- end }}
            {{- if .Values.tls.admin }}
            - name: KVCA_ADMIN_TLS_CERT
              value: /etc/kvca/tls/tls.crt
            - name: KVCA_ADMIN_TLS_KEY
              value: /etc/kvca/tls/tls.key
            # For kvca status in the pod: the node's own certificate is enough.
            - name: KVCA_CA_FILE
              value: /etc/kvca/tls/tls.crt
            {{- end }}
            {{- end }}
            {{- if .Values.secrets.adminToken }}
            - name: KVCA_ADMIN_TOKEN_FILE
              value: /etc/kvca/admin/admin.token
            # For kvca status in the pod.
            - name: KVCA_TOKEN_FILE
              value: /etc/kvca/admin/admin.token
            {{- if .Values.secrets.readToken }}
            - name: KVCA_ADMIN_READ_TOKEN_FILE
              value: /etc/kvca/admin/read.token
            {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: client
              containerPort: {{ .Values.ports.client }}
            - name: admin
              containerPort: {{ .Values.ports.admin }}
            - name: gossip
              containerPort: {{ .Values.ports.gossip }}
            - name: gossip-udp
              containerPort: {{ .Values.ports.gossip }}
              protocol: UDP
            - name: link
              containerPort: {{ .Values.ports.link }}
            {{- if (.Values.picker).enabled }}
            - name: picker
              containerPort: 9002
            {{- end }}
          {{- $https := and .Values.tls.secret .Values.tls.admin }}
          # Ready takes up to 5 s beside peers, 3 s for backends that don't answer.
          startupProbe:
            httpGet:
              path: /healthz
              port: admin
              {{- if $https }}
              scheme: HTTPS
              {{- end }}
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet:
              path: /healthz
              port: admin
              {{- if $https }}
              scheme: HTTPS
              {{- end }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
              {{- if $https }}
              scheme: HTTPS
              {{- end }}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          # Whole folders: a file that is mounted by itself would never change.
          volumeMounts:
            - name: config
              mountPath: /etc/kvca/config
              readOnly: true
            - name: secrets
              mountPath: /etc/kvca/secrets
              readOnly: true
            {{- if $stateSize }}
            - name: state
              mountPath: /var/lib/kvca
            {{- end }}
            {{- if .Values.tls.secret }}
            - name: tls
              mountPath: /etc/kvca/tls
              readOnly: true
            {{- end }}
            {{- if .Values.secrets.adminToken }}
            - name: admin
              mountPath: /etc/kvca/admin
              readOnly: true
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          downwardAPI:
            items:
              - path: kvca.yaml
                fieldRef:
                  fieldPath: metadata.annotations['kvca/settings']
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ .Values.secrets.cluster }}
              {{- with .Values.secrets.keys }}
              - secret:
                  name: {{ . }}
              {{- end }}
        {{- with .Values.tls.secret }}
        - name: tls
          secret:
            secretName: {{ . }}
            defaultMode: 0440
        {{- end }}
        {{- with .Values.secrets.adminToken }}
        - name: admin
          secret:
            secretName: {{ . }}
            defaultMode: 0440
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if $stateSize }}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        {{- with (.Values.persistence).storageClass }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ $stateSize }}
  {{- end }}
