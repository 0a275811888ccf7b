# The configuration of a KVCA node. The keys are the flags' names, with _ in place of -.
# Check the file with: kvca config check FILE

# Only this host can reach the gateway. To serve other hosts, set keys_file below, and then listen on 0.0.0.0:8080.
listen: 127.0.0.1:8080
admin: 127.0.0.1:8081

# Your inference engines. List each engine, and not a load balancer in front of several.
#backend:
#  - gpu-1=http://10.0.0.11:8000
#  - {id: gpu-2, url: "http://10.0.0.12:8000", weight: 2} # twice as fast as gpu-1

# The secret key for hashing prompts. Set it if you have several nodes, or untrusted
# clients. Generate it with: head -c 16 /dev/urandom > /etc/kvca/hash.key
#hash_key_file: /etc/kvca/hash.key

# For a cluster: this node's addresses for the other nodes, the addresses of some other
# nodes (or a name that resolves to them), and a secret that all nodes share.
#gossip: 10.0.0.1:7946
#link: 10.0.0.1:7947
#join: [gw-2:7946, gw-3:7946]
#cluster_secret_file: /etc/kvca/cluster.secret

# For routing by KV events: where each engine publishes them (or use a backend's own
# events setting), a directory with the model's tokenizer.json, and the permitted
# `kvca agent` forwarders, in a file of mode 600 with lines of NAME TOKEN BACKEND[,BACKEND...].
#events:
#  - gpu-1=tcp://10.0.0.11:5557,tcp://10.0.0.11:5657
#  - gpu-2=auto
#tokenizer:
#  - MODEL=/etc/kvca/tokenizers/MODEL
#agents_file: /etc/kvca/agents

# The tenants and their API keys, which `kvca key` creates. Without this file, the node
# serves every client, unless it gets the tenants from its cluster.
#keys_file: /etc/kvca/keys.yaml
# The node saves the tenants and keys here, including the keys from `kvca key create`.
state_dir: /var/lib/kvca
# By default, tenants don't share cached prompts. If they do, each can find out which prompts the others have sent.
#share_caches: true
# HTTPS for clients, and tokens for the admin API. The node reloads these files when they change.
#tls_cert: /etc/kvca/tls.crt
#tls_key: /etc/kvca/tls.key
#admin_token_file: /etc/kvca/admin.token
#admin_read_token_file: /etc/kvca/read.token

# Service discovery for engines, in addition to the backend list or in place of it.
#discover: ["dns://vllm.example.com:8000"]
# Queue requests whenever the engines are full, and reject those that wait too long.
#max_active: auto

# The access log has one line per request. The systemd service can write to this directory.
#access_log: /var/log/kvca/access.log

max_index_bytes: 96MiB

# When the node stops: the time for a load balancer to notice, and the time for running requests to finish.
drain_delay: 10s
drain_timeout: 10m
