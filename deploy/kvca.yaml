# Settings of a gateway node; keys are the flags' names with _ for -. Check them
# with: kvca config check FILE

# Only this host reaches the gateway. For others, set keys_file below, and then 0.0.0.0:8080.
listen: 127.0.0.1:8080
admin: 127.0.0.1:8081

# Your engines, each with its own address: no load balancer in front of several.
#backend:
#  - gpu-1=http://10.0.0.11:8000
#  - {id: gpu-2, url: "http://10.0.0.12:8000", weight: 2} # twice as fast as gpu-1

# Name the key's file once there is more than one node, or a client that may not
# be trusted: head -c 16 /dev/urandom > /etc/kvca/hash.key
#hash_key_file: /etc/kvca/hash.key

# For several nodes that route as one: addresses that the others reach, any of
# the others' (or a name that resolves to them), and a secret that all have.
#gossip: 10.0.0.1:7946
#link: 10.0.0.1:7947
#join: [gw-2:7946, gw-3:7946]
#cluster_secret_file: /etc/kvca/cluster.secret

# Where the engines publish KV cache events (of gpu-2 it may also stand above, as
# its key events), a folder with the model's tokenizer.json, and the agents that may
# tell what backends hold: chmod 600, lines of NAME TOKEN BACKEND[,BACKEND...].
#events:
#  - gpu-1=tcp://10.0.0.11:5557,tcp://10.0.0.11:5657
#  - gpu-2=auto
#tokenizer:
#  - MODEL=/etc/kvca/tokenizers/MODEL
#agents_file: /etc/kvca/agents

# Who may use the gateway; without it whoever reaches listen, unless the node learns
# its cluster's tenants. `kvca key` makes keys.
#keys_file: /etc/kvca/keys.yaml
# The node saves the tenants and keys here, including those of `kvca key create`.
state_dir: /var/lib/kvca
# Each tenant has its own cache in the engines. Let them share it, if they may learn of each other's prompts.
#share_caches: true
# HTTPS for clients, and a token for the admin API; files are read again.
#tls_cert: /etc/kvca/tls.crt
#tls_key: /etc/kvca/tls.key
#admin_token_file: /etc/kvca/admin.token
#admin_read_token_file: /etc/kvca/read.token

# Engines that are found, beside or in place of backend.
#discover: ["dns://vllm.example.com:8000"]
# Requests wait their turn in the gateway while the engines are full.
#max_active: auto

# A line for each request; the service has this folder.
#access_log: /var/log/kvca/access.log

max_index_bytes: 96MiB

# At a stop: the time for a load balancer to notice, and for the longest answer to end.
drain_delay: 10s
drain_timeout: 10m
