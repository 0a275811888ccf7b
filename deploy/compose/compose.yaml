# Three nodes that route as one, on four simulated engines inside the first: no
# GPU, no engine. From the repository's root:
#
#   docker compose -f deploy/compose/compose.yaml up --build
#   curl localhost:8082/v1/chat/completions -H 'Content-Type: application/json' \
#     -d '{"model":"sim","messages":[{"role":"user","content":"hello"}]}'
#
# Simulated engines listen on loopback, so all nodes share the first node's network. For real engines,
# list each with --backend, and give each node its own network, with --gossip :7946 --link :7947
# --advertise NAME and --cluster-secret-file.
name: kvca

x-node: &node
  image: kvca
  restart: unless-stopped
  stop_grace_period: 90s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  kvca-1:
    <<: *node
    volumes: ["state-1:/var/lib/kvca"]
    build:
      context: ../..
      dockerfile: deploy/Containerfile
    command:
      - serve
      - --node-name=kvca-1
      - --state-dir=/var/lib/kvca
      - --simulate=4
      - --listen=:8080
      - --admin=:8081
      - --admin-open
      - --gossip=127.0.0.1:7946
      - --link=127.0.0.1:7947
      - --join=127.0.0.1:7956
      - --join=127.0.0.1:7966
    # The client ports of all three nodes, and their admin ports for this host only. The admin APIs
    # have no token, so they are read-only from outside the containers. --admin-open also shows the
    # recent requests there. To drain or add backends, give the nodes --admin-token-file.
    ports:
      - "8080:8080"
      - "8082:8082"
      - "8084:8084"
      - "127.0.0.1:8081:8081"
      - "127.0.0.1:8083:8083"
      - "127.0.0.1:8085:8085"
    healthcheck:
      test: [CMD, /kvca, status, "--admin=127.0.0.1:8081"]
      interval: 5s
      timeout: 3s

  kvca-2:
    <<: *node
    volumes: ["state-2:/var/lib/kvca"]
    network_mode: "service:kvca-1"
    depends_on: [kvca-1]
    command:
      - serve
      - --node-name=kvca-2
      - --state-dir=/var/lib/kvca
      - --listen=:8082
      - --admin=:8083
      - --admin-open
      - --gossip=127.0.0.1:7956
      - --link=127.0.0.1:7957
      - --join=127.0.0.1:7946
    healthcheck:
      test: [CMD, /kvca, status, "--admin=127.0.0.1:8083"]
      interval: 5s
      timeout: 3s

  kvca-3:
    <<: *node
    volumes: ["state-3:/var/lib/kvca"]
    network_mode: "service:kvca-1"
    depends_on: [kvca-1]
    command:
      - serve
      - --node-name=kvca-3
      - --state-dir=/var/lib/kvca
      - --listen=:8084
      - --admin=:8085
      - --admin-open
      - --gossip=127.0.0.1:7966
      - --link=127.0.0.1:7967
      - --join=127.0.0.1:7946
    healthcheck:
      test: [CMD, /kvca, status, "--admin=127.0.0.1:8085"]
      interval: 5s
      timeout: 3s

# Each node's state directory.
volumes:
  state-1:
  state-2:
  state-3:
