# A StatefulSet gives the pods stable names. The names decide which node owns which backend, so a
# restarted pod owns the same backends as before.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvca
  labels:
    app.kubernetes.io/name: kvca
    app.kubernetes.io/instance: kvca
spec:
  replicas: 3
  serviceName: kvca-peers
  # Nodes find each other in any order, so none waits for another.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: kvca
      app.kubernetes.io/instance: kvca
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvca
        app.kubernetes.io/instance: kvca
    spec:
      serviceAccountName: kvca
      automountServiceAccountToken: true # discovery asks the API server
      # Kubernetes' service variables, such as KVCA_PORT, would look like KVCA's settings.
      enableServiceLinks: false
      # drain_delay plus drain_timeout plus 25 s to shut down. SIGTERM starts the drain, so no preStop
      # hook is needed.
      terminationGracePeriodSeconds: 630
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532 # reads the secrets, and writes the state
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: kvca
              app.kubernetes.io/instance: kvca
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: kvca
              app.kubernetes.io/instance: kvca
      containers:
        - name: kvca
          image: kvca
          # kubectl describe then shows why the settings were rejected.
          terminationMessagePolicy: FallbackToLogsOnError
          args: [serve, --config, /etc/kvca/config/kvca.yaml, --state-dir=/var/lib/kvca]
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
              value: ":8080"
            - name: KVCA_ADMIN
              value: ":8081"
            - name: KVCA_GOSSIP
              value: ":7946"
            - name: KVCA_LINK
              value: ":7947"
          ports:
            - name: client
              containerPort: 8080
            - name: admin
              containerPort: 8081
            - name: gossip
              containerPort: 7946
            - name: gossip-udp
              containerPort: 7946
              protocol: UDP
            - name: link
              containerPort: 7947
          # A node takes up to 5 s to sync with its peers, and 3 s for backends that don't respond.
          startupProbe:
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          # One core serves thousands of short requests per second. There is no CPU limit, because CPU
          # throttling delays every stream.
          resources:
            requests:
              cpu: "1"
              memory: 1280Mi
            limits:
              memory: 1280Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          # Mount whole directories, because a file that is mounted by itself is never updated.
          volumeMounts:
            - name: config
              mountPath: /etc/kvca/config
              readOnly: true
            - name: secrets
              mountPath: /etc/kvca/secrets
              readOnly: true
            - name: state
              mountPath: /var/lib/kvca
      volumes:
        - name: config
          configMap:
            name: kvca
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: kvca-cluster
              - secret:
                  name: kvca-keys
  # The state directory keeps the keys that kvca key has created or revoked when all pods stop. Add a
  # storageClassName if the cluster has no default StorageClass, or the pods stay pending.
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
