# The settings of all nodes. The keys are the flags' names, with _ in place of -. Check them with:
# kvca config check FILE. The ports and the per-pod settings are environment variables in
# statefulset.yaml, which override this file.
log_format: json

# The headless service resolves to every pod, ready or not.
join: ["kvca-peers:7946"]
cluster_secret_file: /etc/kvca/secrets/cluster.secret
hash_key_file: /etc/kvca/secrets/hash.key

# The tenants and their API keys. Without this line, no API key is required.
keys_file: /etc/kvca/secrets/keys.yaml

# The admin API has no token, so it accepts only host names that it knows. These are the names of its
# service, for kvca status and browsers in the cluster. Without the component admin-token, it accepts
# changes only from the pod itself (kubectl exec, kubectl port-forward).
admin_name: [kvca-admin, kvca-admin.kvca, kvca-admin.kvca.svc, kvca-admin.kvca.svc.cluster.local]

# The engines are the pods behind a service in this namespace. For another namespace, use
# k8s://NAMESPACE/SERVICE:PORT, copy the Role and its binding in serviceaccount.yaml to that
# namespace, and allow the traffic in networkpolicy.yaml.
# Don't name a service vllm. Kubernetes then sets VLLM_PORT=tcp://... in the engines' pods, and vLLM
# fails to start, unless the pods have enableServiceLinks: false. The name is listed here for clusters
# that already have such a service. Listing a service that does not exist is harmless.
discover: ["k8s://vllm-engines:8000", "k8s://vllm:8000"]

# These limits must fit into the container's memory limit in statefulset.yaml, together with 25 MB for
# the program, 64 MiB for cached tokens and 64 MiB for copies of one request body.
max_index_bytes: 96MiB
max_kv_index_bytes: 256MiB
body_budget: 512MiB

# Load balancers need a moment to remove a stopping pod. terminationGracePeriodSeconds must be longer
# than the sum of these two values.
drain_delay: 5s
drain_timeout: 10m
