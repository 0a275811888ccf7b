# Settings of all nodes; keys are the flags' names with _ for -. Check them with:
# kvca config check FILE. Ports, and what differs from pod to pod, come by variables
# from statefulset.yaml, and variables win over this file.
log_format: json

# The headless service resolves to every pod, ready or not.
join: ["kvca-peers:7946"]
cluster_secret_file: /etc/kvca/secrets/cluster.secret
hash_key_file: /etc/kvca/secrets/hash.key

# Who may use the gateway. Without this line: whoever reaches it.
keys_file: /etc/kvca/secrets/keys.yaml

# The admin API has no token, so it answers to names that it knows: these are its
# service's, for kvca status and browsers in the cluster. Changes are taken from the
# pod itself (kubectl exec, kubectl port-forward) until the component admin-token is on.
admin_name: [kvca-admin, kvca-admin.kvca, kvca-admin.kvca.svc, kvca-admin.kvca.svc.cluster.local]

# The engines: the pods behind a service of this namespace. For one elsewhere,
# k8s://NAMESPACE/SERVICE:PORT, copy the Role and its binding in
# serviceaccount.yaml to that namespace and open the way in networkpolicy.yaml.
# Name no service vllm: Kubernetes then sets VLLM_PORT=tcp://... in the engines' pods,
# and vLLM refuses to start, unless they have enableServiceLinks: false. It is listed
# for those who have one all the same; a service that is not there costs nothing.
discover: ["k8s://vllm-engines:8000", "k8s://vllm:8000"]

# Together with 25 MB for the program, 64 MiB of remembered tokens and 64 MiB for
# copies of one body this is what the container's memory has to hold: see the
# resources in statefulset.yaml.
max_index_bytes: 96MiB
max_kv_index_bytes: 256MiB
body_budget: 512MiB

# Endpoints take a moment to leave load balancers. terminationGracePeriodSeconds
# has to be longer than both together.
drain_delay: 5s
drain_timeout: 10m
