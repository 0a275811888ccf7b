# Edit this file by hand. go test ./cmd/kvca -run OpenAPI compares it with a running node.
openapi: 3.1.0
info:
  title: KVCA admin API
  version: "1"
  license: { name: Apache-2.0, identifier: Apache-2.0 }
  description: >-
    Status, metrics and changes to the fleet; api.md explains them. Any operation that is not
    open to all may also return 401 or 403 with an Error. Each GET also supports HEAD. Later versions
    may add fields.
servers:
  - url: http://127.0.0.1:8081
security:
  - {} # a node without --admin-token-file
  - adminToken: []
paths:
  /:
    get: { summary: The dashboard, security: [], responses: { "200": { description: The page., content: { text/html: {} } } } }
  /healthz:
    get: { summary: Liveness, security: [], responses: { "200": { description: The process serves., content: { text/plain: {} } } } }
  /readyz:
    get:
      summary: Readiness
      security: []
      responses:
        "200": { description: Ready., content: { text/plain: {} } }
        "503": { description: Starting or draining., content: { text/plain: {} } }
  /metrics:
    get: { summary: Prometheus metrics, responses: { "200": { description: See metrics.md., content: { text/plain: {} } } } }
  /cluster/status:
    get:
      summary: This node's view of the cluster
      responses:
        "200": { description: The status., content: { application/json: { schema: { $ref: "#/components/schemas/Status" } } } }
  /cache:
    get:
      summary: Cache hits and misses of prompt tokens, on all nodes
      parameters:
        - { name: series, in: query, schema: { type: boolean }, description: false leaves the series out. }
      responses:
        "200": { description: The last ten minutes., content: { application/json: { schema: { $ref: "#/components/schemas/Cache" } } } }
        "400":
          description: A parameter is invalid.
          content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } }
  /backends:
    get:
      summary: List the backends
      responses:
        "200": { description: The backends., content: { application/json: { schema: { $ref: "#/components/schemas/BackendList" } } } }
    post:
      summary: Add a backend on all nodes
      requestBody: { required: true, content: { application/json: { schema: { $ref: "#/components/schemas/NewBackend" } } } }
      responses:
        "201": { description: Added., content: { application/json: { schema: { $ref: "#/components/schemas/AddedBackend" } } } }
        "400": { description: The body is invalid., content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } } }
        "409": { description: The id is already in use., content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } } }
  /backends/{id}:
    delete:
      summary: Remove a backend on all nodes
      parameters:
        - { name: id, in: path, required: true, schema: { type: string }, description: The backend's id. }
      responses:
        "204": { description: Done. }
        "404":
          description: No backend has this id.
          content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } }
  /backends/{id}/drain:
    post:
      summary: Stop new requests to a backend, on all nodes
      parameters:
        - { name: id, in: path, required: true, schema: { type: string }, description: The backend's id. }
      responses:
        "204": { description: Done. }
        "404":
          description: No backend has this id.
          content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } }
  /backends/{id}/undrain:
    post:
      summary: Resume requests to a backend, on all nodes
      parameters:
        - { name: id, in: path, required: true, schema: { type: string }, description: The backend's id. }
      responses:
        "204": { description: Done. }
        "404":
          description: No backend has this id.
          content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } }
  /explain:
    post:
      summary: The decision that a request body would get
      parameters:
        - { name: endpoint, in: query, schema: { type: string }, description: A path of the client API; default /v1/chat/completions. }
        - { name: tenant, in: query, schema: { type: string }, description: The tenant whose settings apply. }
      requestBody: { required: true, content: { application/json: { schema: { $ref: "#/components/schemas/AnyObject" } } } }
      responses:
        "200": { description: The decision., content: { application/json: { schema: { $ref: "#/components/schemas/Explanation" } } } }
        "400":
          description: The endpoint or the body is invalid.
          content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } }
        default:
          description: The error that a real request would get.
          content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } }
  /internal/kv-index:
    get:
      summary: One page of the KV index
      parameters:
        - { name: model, in: query, schema: { type: string }, description: Only this model. }
        - { name: worker, in: query, schema: { type: string }, description: Only this backend id. }
        - { name: tier, in: query, schema: { type: string }, description: "gpu, cpu, ssd or remote." }
        - { name: limit, in: query, schema: { type: integer }, description: "1 to 1000." }
        - { name: cursor, in: query, schema: { type: string }, description: The field next of the previous page. }
      responses:
        "200": { description: The page., content: { application/json: { schema: { $ref: "#/components/schemas/KVIndexPage" } } } }
        "400":
          description: A parameter is invalid.
          content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } }
        "404":
          description: No backend has the id in worker.
          content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } }
  /live:
    get:
      summary: Up to ten minutes of traffic
      parameters:
        - { name: since, in: query, schema: { type: integer }, description: Unix time in seconds. }
        - { name: scope, in: query, schema: { type: string }, description: "node, the default, or cluster." }
      responses:
        "200": { description: The traffic., content: { application/json: { schema: { $ref: "#/components/schemas/Live" } } } }
        "400":
          description: A parameter is invalid.
          content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } }
  /decisions:
    get:
      summary: This node's newest decisions
      parameters:
        - { name: after, in: query, schema: { type: integer }, description: Only those after this seq. }
        - { name: limit, in: query, schema: { type: integer }, description: "1 to 200." }
        - { name: seq, in: query, schema: { type: integer }, description: "Only this one, with its candidates." }
        - { name: details, in: query, schema: { type: boolean }, description: Include the candidates. }
      responses:
        "200": { description: Oldest first., content: { application/json: { schema: { $ref: "#/components/schemas/DecisionList" } } } }
        "400":
          description: A parameter is invalid.
          content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } }
  /requests:
    get:
      summary: Recent requests of all nodes
      description: A request must meet all conditions. Unfinished ones are listed with id, search, stage, or the result unfinished.
      parameters:
        - { name: id, in: query, schema: { type: string }, description: The X-Request-Id. }
        - { name: model, in: query, schema: { type: string }, description: A model or an alias. }
        - { name: tenant, in: query, schema: { type: string } }
        - { name: key, in: query, schema: { type: string }, description: An API key's fingerprint. }
        - { name: stage, in: query, schema: { type: string }, description: "held, queued or running." }
        - { name: user, in: query, schema: { type: string }, description: Needs --access-log-user. }
        - { name: node, in: query, schema: { type: string } }
        - { name: backend, in: query, schema: { type: string }, description: Also the backend of a failed attempt. }
        - { name: search, in: query, schema: { type: string }, description: "A part of one of the above, or of the trace, endpoint or code." }
        - { name: result, in: query, schema: { type: string }, description: "A result, or unanswered for all finished requests whose result is not answered." }
        - { name: status, in: query, schema: { type: integer } }
        - { name: main_delay, in: query, schema: { type: string } }
        - { name: miss_cause, in: query, schema: { type: string } }
        - { name: min_duration, in: query, schema: { type: string }, description: Such as 5s. }
        - { name: since, in: query, schema: { type: string }, description: "RFC 3339, or how long ago, such as 10m." }
        - { name: until, in: query, schema: { type: string }, description: Same format as since. Pass the last request's time to get the next page. }
        - { name: order, in: query, schema: { type: string }, description: "newest, the default; or the longest first: slowest (duration_ms), first_token or delay." }
        - { name: limit, in: query, schema: { type: integer }, description: "1 to 1000, by default 50." }
      responses:
        "200": { description: The matches., content: { application/json: { schema: { $ref: "#/components/schemas/RequestList" } } } }
        "400":
          description: A parameter is invalid.
          content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } }
  /config:
    get:
      summary: This node's active configuration; not available with the read-only token
      parameters:
        - { name: changed, in: query, schema: { type: boolean }, description: Leave out the default settings. }
      responses:
        "200": { description: "The active configuration, which may differ from the node's files.", content: { application/json: { schema: { $ref: "#/components/schemas/InForce" } } } }
  /keys:
    get:
      summary: The API keys that are active on this node, and their last use on any node; not available with the read-only token
      parameters:
        - { name: tenant, in: query, schema: { type: string } }
        - { name: revoked, in: query, schema: { type: boolean }, description: List the revoked keys instead. }
      responses:
        "200": { description: By tenant and line., content: { application/json: { schema: { $ref: "#/components/schemas/KeyList" } } } }
    post:
      summary: Create an API key on all nodes
      requestBody: { required: true, content: { application/json: { schema: { $ref: "#/components/schemas/NewKey" } } } }
      responses:
        "201": { description: Created., content: { application/json: { schema: { $ref: "#/components/schemas/KeyChange" } } } }
        "400": { description: The body is invalid., content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } } }
        "404": { description: There is no such tenant., content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } } }
        "409": { description: "The key exists, there are too many, or no node can save it.", content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } } }
  /keys-file:
    get:
      summary: The cluster's tenants, key hashes and cache salts as a keys file; not available with the read-only token
      responses:
        "200": { description: The keys file., content: { application/yaml: {} } }
        "404": { description: The cluster has no tenants., content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } } }
  /keys/{key}:
    delete:
      summary: Revoke an API key on all nodes
      parameters:
        - { name: key, in: path, required: true, schema: { type: string }, description: "The key's fingerprint, hash or note." }
      responses:
        "200": { description: Revoked., content: { application/json: { schema: { $ref: "#/components/schemas/KeyChange" } } } }
        "404": { description: There is no such key., content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } } }
        "409": { description: "Several keys have this note or fingerprint, or no node could save the change.", content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } } }
  /keys/{key}/restore:
    post:
      summary: Restore a revoked API key on all nodes
      parameters:
        - { name: key, in: path, required: true, schema: { type: string }, description: "The key's fingerprint, hash or note." }
      responses:
        "200": { description: Restored., content: { application/json: { schema: { $ref: "#/components/schemas/KeyChange" } } } }
        "404": { description: There is no such key., content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } } }
        "409": { description: "Several keys have this note or fingerprint, or no node could save the change.", content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } } }
  /record:
    post:
      summary: For kvca record only; its fields may change
      requestBody: { required: true, content: { application/json: { schema: { $ref: "#/components/schemas/AnyObject" } } } }
      responses:
        "200":
          description: A batch of requests for each node.
          content: { application/json: { schema: { $ref: "#/components/schemas/AnyObject" } } }
        "400":
          description: The cursors are invalid.
          content: { application/json: { schema: { $ref: "#/components/schemas/Error" } } }
  /debug/pprof/:
    get:
      summary: Index of Go's profiles, which are below this path
      responses:
        "200": { description: The index., content: { text/html: {} } }
  /liveness:
    get:
      summary: Liveness, for other routers' scripts
      responses:
        "200": { description: The process serves., content: { text/plain: {} } }
  /health:
    get:
      summary: Readiness without backends, for other routers' scripts
      responses:
        "200": { description: Ready., content: { text/plain: {} } }
        "503": { description: Starting or draining., content: { text/plain: {} } }
        "508": { description: The gateway is its own backend., content: { text/plain: {} } }
  /readiness: { $ref: "#/components/pathItems/Readiness" }
  /health_generate: { $ref: "#/components/pathItems/Readiness" }
  /workers:
    get:
      summary: List the backends as workers
      responses:
        "200": { description: The workers., content: { application/json: { schema: { $ref: "#/components/schemas/WorkerList" } } } }
    post:
      summary: Add a worker on all nodes
      requestBody: { required: true, content: { application/json: { schema: { $ref: "#/components/schemas/NewWorker" } } } }
      responses:
        "200": { description: Added., content: { application/json: { schema: { $ref: "#/components/schemas/WorkerChange" } } } }
        "400":
          description: The body is invalid.
          content: { application/json: { schema: { $ref: "#/components/schemas/FlatError" } } }
  /workers/{worker}:
    get:
      summary: One worker
      parameters:
        - { name: worker, in: path, required: true, schema: { type: string }, description: "An id, or a percent-encoded URL." }
      responses:
        "200": { description: The worker., content: { application/json: { schema: { $ref: "#/components/schemas/Worker" } } } }
        "404": { description: No such worker., content: { application/json: { schema: { $ref: "#/components/schemas/FlatError" } } } }
    delete:
      summary: Remove a worker on all nodes
      parameters:
        - { name: worker, in: path, required: true, schema: { type: string }, description: "An id, or a percent-encoded URL." }
      responses:
        "200": { description: Removed., content: { application/json: { schema: { $ref: "#/components/schemas/WorkerChange" } } } }
        "404": { description: No such worker., content: { application/json: { schema: { $ref: "#/components/schemas/FlatError" } } } }
  /list_workers:
    get:
      summary: List the workers' URLs
      responses:
        "200": { description: The URLs., content: { application/json: { schema: { $ref: "#/components/schemas/WorkerURLs" } } } }
  /add_worker:
    post:
      summary: Add a worker on all nodes
      parameters:
        - { name: url, in: query, required: true, schema: { type: string }, description: The engine's URL. }
      responses:
        "200": { description: Added., content: { text/plain: {} } }
        "400":
          description: The URL is invalid.
          content: { application/json: { schema: { $ref: "#/components/schemas/FlatError" } } }
  /remove_worker:
    post:
      summary: Remove a worker on all nodes
      parameters:
        - { name: url, in: query, required: true, schema: { type: string }, description: The engine's URL. }
      responses:
        "200": { description: Removed., content: { text/plain: {} } }
        "404": { description: No such worker., content: { application/json: { schema: { $ref: "#/components/schemas/FlatError" } } } }
  /get_loads:
    get:
      summary: Requests in flight, by worker
      responses:
        "200": { description: The loads., content: { application/json: { schema: { $ref: "#/components/schemas/WorkerLoads" } } } }
  /model_info: { $ref: "#/components/pathItems/ModelInfo" }
  /get_model_info: { $ref: "#/components/pathItems/ModelInfo" }
  /server_info: { $ref: "#/components/pathItems/ServerInfo" }
  /get_server_info: { $ref: "#/components/pathItems/ServerInfo" }
  /flush_cache: { $ref: "#/components/pathItems/Control" }
  /reset_prefix_cache: { $ref: "#/components/pathItems/Control" }
  /reset_mm_cache: { $ref: "#/components/pathItems/Control" }
  /reset_encoder_cache: { $ref: "#/components/pathItems/Control" }
  /hicache/storage-backend/clear: { $ref: "#/components/pathItems/Control" }
  /update_weights_from_disk: { $ref: "#/components/pathItems/Control" }
  /update_weights_from_tensor: { $ref: "#/components/pathItems/Control" }
  /update_weights_from_distributed: { $ref: "#/components/pathItems/Control" }
  /update_weights_from_ipc: { $ref: "#/components/pathItems/Control" }
  /plugin_weight_update: { $ref: "#/components/pathItems/Control" }
  /update_weights: { $ref: "#/components/pathItems/Control" }
  /start_draft_weight_update: { $ref: "#/components/pathItems/Control" }
  /collective_rpc: { $ref: "#/components/pathItems/Control" }
  /destroy_weights_update_group: { $ref: "#/components/pathItems/Control" }
  /shutdown_weight_transfer_engine: { $ref: "#/components/pathItems/Control" }
  /end_weight_update: { $ref: "#/components/pathItems/Control" }
  /finish_weight_update: { $ref: "#/components/pathItems/Control" }
  /begin_weight_update: { $ref: "#/components/pathItems/Control" }
  /start_weight_update: { $ref: "#/components/pathItems/Control" }
  /update_weight_version: { $ref: "#/components/pathItems/Control" }
  /forget_weight_update: { $ref: "#/components/pathItems/Control" }
  /load_lora_adapter: { $ref: "#/components/pathItems/Control" }
  /load_lora_adapter_from_tensors: { $ref: "#/components/pathItems/Control" }
  /unload_lora_adapter: { $ref: "#/components/pathItems/Control" }
  /v1/load_lora_adapter: { $ref: "#/components/pathItems/Control" }
  /v1/unload_lora_adapter: { $ref: "#/components/pathItems/Control" }
  /abort_request: { $ref: "#/components/pathItems/Control" }
  /abort_requests: { $ref: "#/components/pathItems/Control" }
  /inference/v1/abort_requests: { $ref: "#/components/pathItems/Control" }
  /pause_generation: { $ref: "#/components/pathItems/Control" }
  /continue_generation: { $ref: "#/components/pathItems/Control" }
  /pause: { $ref: "#/components/pathItems/Control" }
  /resume: { $ref: "#/components/pathItems/Control" }
  /release_memory_occupation: { $ref: "#/components/pathItems/Control" }
  /resume_memory_occupation: { $ref: "#/components/pathItems/Control" }
  /release_kv_cache_memory: { $ref: "#/components/pathItems/Control" }
  /sleep: { $ref: "#/components/pathItems/Control" }
  /wake_up: { $ref: "#/components/pathItems/Control" }
  /start_profile: { $ref: "#/components/pathItems/Control" }
  /stop_profile: { $ref: "#/components/pathItems/Control" }
  /start_expert_distribution_record: { $ref: "#/components/pathItems/Control" }
  /stop_expert_distribution_record: { $ref: "#/components/pathItems/Control" }
  /dump_expert_distribution_record: { $ref: "#/components/pathItems/Control" }
components:
  securitySchemes:
    adminToken: { type: http, scheme: bearer }
  pathItems:
    Readiness:
      get:
        summary: Readiness that needs a healthy backend
        responses:
          "200": { description: Ready., content: { application/json: { schema: { $ref: "#/components/schemas/Readiness" } } } }
          "503": { description: Not ready., content: { application/json: { schema: { $ref: "#/components/schemas/Readiness" } } } }
    ModelInfo:
      get:
        summary: One engine's description of its model
        parameters:
          - { name: model, in: query, schema: { type: string }, description: Ask an engine of this model. }
        responses:
          "200":
            description: Without secrets.
            content: { application/json: { schema: { $ref: "#/components/schemas/ModelInfo" } } }
          "502":
            description: The engine failed.
            content: { application/json: { schema: { $ref: "#/components/schemas/FlatError" } } }
          "503":
            description: No healthy engine.
            content: { application/json: { schema: { $ref: "#/components/schemas/FlatError" } } }
    ServerInfo:
      get:
        summary: One engine's description of itself
        parameters:
          - { name: model, in: query, schema: { type: string }, description: Ask an engine of this model. }
        responses:
          "200":
            description: Without secrets.
            content: { application/json: { schema: { $ref: "#/components/schemas/ServerInfo" } } }
          "502":
            description: The engine failed.
            content: { application/json: { schema: { $ref: "#/components/schemas/FlatError" } } }
    Control:
      post:
        summary: Send a control request to the engines; see training.md
        parameters:
          - { name: local, in: query, description: Leave out the engines that only other nodes have., schema: { type: boolean } }
        requestBody: { required: false, content: { application/json: { schema: { $ref: "#/components/schemas/AnyObject" } } } }
        responses:
          "200":
            description: All succeeded.
            content: { application/json: { schema: { $ref: "#/components/schemas/ControlReport" } } }
          "502":
            description: At least one failed, or did not get the request.
            content: { application/json: { schema: { $ref: "#/components/schemas/ControlReport" } } }
          default: { description: "A report with the engines' common 4xx status, or the gateway's own error." }
  schemas:
    Status:
      type: object
      required: [node, cluster, version, ready, in_flight, members, backends, block_map, index, reservations, divergence, queue]
      properties:
        node: { type: string }
        cluster: { type: string }
        version: { type: string }
        ready: { type: boolean }
        in_flight: { type: integer }
        members: { type: array, items: { $ref: "#/components/schemas/Member" } }
        backends: { type: array, items: { $ref: "#/components/schemas/ClusterBackend" } }
        block_map:
          type: object
          required: [blocks, locations, tentative, bytes, max_bytes, expired, evicted, full]
          properties:
            blocks: { type: integer }
            locations: { type: integer }
            tentative: { type: integer }
            bytes: { type: integer }
            max_bytes: { type: integer }
            expired: { type: integer }
            evicted: { type: integer }
            full: { type: boolean, description: New locations evict old ones. Raise --max-index-bytes. }
        index: { $ref: "#/components/schemas/KVIndexStatus" }
        reservations:
          type: object
          required: [held, granted, refused, degraded]
          properties:
            held: { type: integer, description: Open reservations of this node. }
            granted: { type: integer, description: "Granted by this node as owner, to itself and to peers." }
            refused: { type: integer, description: Reservations of this node that an owner rejected. The node then asks the next one. }
            degraded: { type: integer, description: Requests routed without a reply from the backend's owner. }
        divergence:
          type: [object, "null"]
          additionalProperties: { type: integer }
          description: "By peer: locations that it had and this node lacked at the last comparison."
        limits: { type: array, items: { $ref: "#/components/schemas/Limit" } }
        queue:
          type: object
          required: [waiting]
          properties:
            waiting: { type: integer }
            limited: { type: boolean, description: "--max-active is set, so shares lists the tenants whenever they have requests." }
            auto: { type: boolean, description: "--max-active is auto. Each backend then has 10,000 slots, and a request uses its share of them." }
            problem: { type: string, description: Why the tenants' reserves have no effect. }
            shares:
              type: array
              description: "With --max-active and a keys file: the tenants that use slots, wait for some, or have a reserve, over all nodes. At most 1,000."
              items:
                type: object
                required: [model, slots, tenant, class, weight, reserved, held, waiting, due]
                properties:
                  model: { type: string, description: Stands for all models that share backends with it. }
                  slots: { type: integer, description: The slots of all backends of those models. }
                  group: { type: string, description: "A group of backends with a share, which has slots of its own. Absent for the other backends." }
                  tenant: { type: string, description: Empty for the clients of --trusted-listen. }
                  class: { type: integer }
                  weight: { type: number }
                  reserved: { type: integer, description: Slots that other tenants can't take. }
                  held: { type: integer, description: Slots that its requests use. }
                  waiting: { type: integer, description: Its requests in the queue. }
                  due: { type: number, description: "Slots that it should use on average, by the settings and the requests of all tenants." }
        sessions:
          type: object
          required: [wait_s]
          properties:
            wait_s: { type: number, description: "The longest time for which session admission queues a request, in seconds." }
            auto: { type: boolean, description: "--session-wait is auto." }
            models:
              type: array
              description: The models that have running or waiting sessions, or are overloaded.
              items:
                type: object
                required: [model, running, waiting, longest_wait_s, recomputed, overloaded]
                properties:
                  model: { type: string }
                  running: { type: integer, description: Sessions of the whole cluster that are admitted to a cache. }
                  waiting: { type: integer, description: Sessions of the whole cluster whose next request is queued. }
                  longest_wait_s: { type: number }
                  taking_turns: { type: boolean, description: "--session-wait auto has found too many sessions, and queues requests for which the caches have no room." }
                  gain: { type: number, description: "An estimate of how many times as long the engines would work without session admission. Absent if unknown." }
                  recomputed: { type: number, description: "Share of this node's recently sent prompts that engines recomputed, 0 to 1." }
                  overloaded: { type: boolean, description: The fleet is thrashing and spends much of its time recomputing prompts. }
                  advice: { type: string, description: What to do about an overload. }
        prefix_changes:
          type: array
          items:
            type: object
            required: [model, where, requests, lost_tokens]
            properties:
              model: { type: string }
              tenant: { type: string }
              cause: { type: string, enum: [moved_system_text, dropped_reasoning, dropped_tools], description: What the engine has changed. A change by the client has none. }
              where: { type: string }
              requests: { type: integer }
              lost_tokens: { type: integer }
        groups:
          type: array
          description: The groups of each base model that has any.
          items:
            type: object
            required: [model, group, share_percent, rest, backends, eligible, last_minute, trial]
            properties:
              model: { type: string }
              group: { type: string, description: Empty for the backends without a group. }
              share_percent: { type: number, description: "The group's share of the conversations, on this node." }
              rest: { type: boolean, description: "It has no share of its own, and divides what is left with the others that have none." }
              backends: { type: integer }
              eligible: { type: integer, description: Those that are in service. }
              last_minute: { $ref: "#/components/schemas/LastMinute" }
              trial:
                type: object
                description: The group's responses for this model since the shares were set, over all nodes. A figure is null if no response reports it.
                required: [real_percent, far_from_share, answers, errors, output_tokens, load, cached_share, ttft_ms, tpot_ms]
                properties:
                  since: { type: string, format: date-time, description: Absent before the model's first attempt. }
                  real_percent: { type: [number, "null"], description: Its part of the model's responses. }
                  far_from_share: { type: boolean }
                  answers: { type: integer }
                  errors: { type: integer, description: "Attempts that failed, also within a stream." }
                  output_tokens: { type: [number, "null"], description: The mean length of a response. }
                  load: { type: [number, "null"], description: The mean number of requests on an engine while it generated a response. }
                  cached_share: { type: [number, "null"] }
                  ttft_ms: { type: [number, "null"] }
                  tpot_ms: { type: [number, "null"], description: "The geometric mean, at whatever load the streams met." }
                  against: { type: string, description: The group that it is compared with; absent for the backends that get the rest. }
                  comparison:
                    type: object
                    description: "Absent for the side that the others are compared with, and at the share 0."
                    required: [verdict, summary, measures]
                    properties:
                      verdict: { type: string, enum: [worse, undecided, longer, better, alike] }
                      summary: { type: string }
                      measures:
                        type: array
                        items:
                          type: object
                          required: [name, verdict, text]
                          properties:
                            name: { type: string, enum: [errors, length, time_per_token] }
                            verdict: { type: string, enum: [worse, undecided, longer, better, alike] }
                            text: { type: string }
        findings:
          type: array
          description: The problems that the node has detected.
          items:
            type: object
            required: [kind, problem, cost, advice]
            properties:
              kind: { type: string, description: "A later version may add kinds. This one has: state_fault, keys_not_in_force, not_joined, refused_settings, missing_engine_key, no_live_source, invalid_certificate, expiring_certificate, slow_node, outside_queue, crashing_request, engine_errors, cut_streams, empty_answers, repeated_token, rejected_requests, proxy_time_limit, repeated_restarts, lost_weights, lost_adapter, cut_prompts, thrashing, unfair_queue, user_yields, connection_limit, prefix_caching_off, balancer_backend, slow_engine, idle_prefill, changing_prompt, block_map_full, backend_avoided, empty_group, group_model_differs, worse_group, better_group, group_share_missed, refused_file, nodes_differ, cache_salt_ignored, time_per_token_missed, slow_tokens, stale_metrics, unknown_model, lost_access_log, lost_log, lost_traces." }
              backend: { type: string }
              backends: { type: array, items: { type: string }, description: "All that have this finding, if they are more than three. The texts describe the first." }
              model: { type: string }
              problem: { type: string, description: What is wrong and where. }
              cost: { type: string }
              advice: { type: string }
        summary:
          type: object
          description: The line with which kvca status and the dashboard begin.
          required: [level, text, problems]
          properties:
            level: { type: string, description: "well, warning or fault." }
            text: { type: string, description: "Unless all is well, it quotes the first problem." }
            problems:
              type: array
              description: The worst first, and 12 at most.
              items:
                type: object
                required: [level, about, text]
                properties:
                  level: { type: string, description: "fault, warning, or note for information that is not a problem." }
                  about: { type: string, description: The field of the status that has the details. }
                  text: { type: string }
        cache: { $ref: "#/components/schemas/Cache" }
        usage:
          type: object
          description: What tenants have used of the models in the last minute, and what they have in flight, on all nodes.
          required: [tenants, models, total]
          properties:
            tenants: { type: array, items: { $ref: "#/components/schemas/UsageRow" }, description: "The longest wait first, then the most tokens. At most 1,000: the last, (others), has the rest." }
            models: { type: array, items: { $ref: "#/components/schemas/UsageRow" } }
            total: { $ref: "#/components/schemas/UsageRow" }
            users:
              type: array
              description: The users with the most tokens, open requests or rejections, or the longest wait. Absent for other hosts without a token.
              items:
                type: object
                required: [requests, refused, tokens, running, waiting, longest_wait_s]
                properties:
                  tenant: { type: string }
                  key: { type: string, description: The API key's fingerprint. }
                  key_note: { type: string }
                  user: { type: string, description: The end user's name. The read-only token gets a placeholder. }
                  requests: { type: integer }
                  refused: { type: integer, description: Those that got 429. }
                  tokens: { type: integer }
                  running: { type: integer }
                  waiting: { type: integer, description: Includes requests that wait for a concurrency limit. }
                  longest_wait_s: { type: number }
            unanswered:
              type: array
              description: Why requests got no complete response, the most common cause first.
              items:
                type: object
                required: [name, requests]
                properties:
                  name: { type: string, description: "An error code, client_left, engine_error_event, or engine_ and the engine's status." }
                  requests: { type: integer }
                  stray: { type: integer, description: "Those without a valid key, with an unknown path, or that asked for no work." }
            lacks: { type: array, items: { type: string }, description: "Peers whose requests are missing: they did not respond, or have stopped or restarted within the last minute." }
        last_minute_lacks: { type: array, items: { type: string }, description: "Peers whose requests are missing from the backends' last_minute, as in usage.lacks." }
        slow_nodes: { type: array, items: { type: string }, description: Nodes that can't keep up with their work. }
        refused_nodes:
          type: array
          description: The nodes with which this one can't form a cluster.
          items:
            type: object
            required: [address, reason, remedy, relation]
            properties:
              address: { type: string }
              reason: { type: string, description: "What does not fit, such as hash_key." }
              remedy: { type: string }
              relation: { type: string, enum: [wanted, caller, stranger], description: "This node calls it; it calls with the cluster's name and secret; it could be any host." }
        picker_refusals:
          type: array
          description: Why the endpoint picker has rejected streams in the last 10 minutes.
          items:
            type: object
            required: [reason, streams, from, message]
            properties:
              reason: { type: string, description: "no_path, wrong_mode, malformed, too_large, no_request or write_stalled." }
              streams: { type: integer, description: Since the node started. }
              from: { type: string, description: The data plane that sent the latest. }
              message: { type: string }
        discovery: { type: array, items: { $ref: "#/components/schemas/DiscoverySource" } }
        unpaired_models: { type: array, items: { type: string }, description: Models whose healthy backends all lack their prefill or decode engine. }
        not_ready: { type: string, description: Why the node is not ready. }
    Member:
      type: object
      required: [name, address, state, ready, boot, lag_ms, dirty, link, rtt_ms, owned, held, client, admin, version, differs]
      properties:
        name: { type: string }
        address: { type: string }
        state: { type: string, description: "alive, suspect, left, dead, or waiting if the cluster is full." }
        ready: { type: boolean }
        boot: { type: string }
        lag_ms: { type: number, description: How long the last block learned here took to reach the peer. }
        dirty: { type: boolean, description: The peer missed updates and is being repaired. }
        link: { type: string, description: "up, down or self." }
        rtt_ms: { type: number }
        owned: { type: integer, description: Backends that it owns. }
        held: { type: integer, description: Its reservations on this node's backends. }
        client: { type: string }
        admin: { type: string }
        version: { type: string }
        differs: { type: string, description: Settings that differ from this node's. }
        fallback: { type: string, description: "For a live member without a link: gossip or none." }
    SourcedInteger:
      type: object
      required: [value, from]
      properties:
        value: { type: integer }
        from: { type: string }
    Capacity:
      type: object
      required: [kind]
      properties:
        kind:
          type: object
          required: [value, from]
          properties:
            value: { type: string }
            from: { type: string }
        tokens: { $ref: "#/components/schemas/SourcedInteger" }
        gpu_tokens: { type: integer }
        layout:
          type: object
          properties:
            block_tokens: { type: integer, description: The granularity of cache hits in tokens. }
            drafts: { type: boolean, description: The engine decodes speculatively. }
            checkpoints: { type: boolean, description: Some layers have linear attention or a sliding window. }
            pool_tokens: { type: integer, description: What the GPU would hold without checkpoints. }
            checkpoint_tokens: { type: integer, description: How much of that a checkpoint takes. }
            max_checkpoints: { type: integer, description: The size of a separate pool for checkpoints. }
        slots: { $ref: "#/components/schemas/SourcedInteger" }
        shared_context: { $ref: "#/components/schemas/SourcedInteger" }
        slots_per_model: { type: boolean, description: Each model has that many slots of its own. }
        model_slots: { type: object, additionalProperties: { type: integer }, description: "The slots of those models for which the engine has another rule or number, by model." }
        saves_slots: { type: boolean }
        prefill_tokens_per_s: { $ref: "#/components/schemas/SourcedInteger" }
        answer_tokens: { $ref: "#/components/schemas/SourcedInteger" }
        context_per_prefill_token: { $ref: "#/components/schemas/SourcedInteger" }
        slowness: { type: number }
        loaded_models:
          type: object
          required: [value, from]
          properties:
            value: { type: [array, "null"], items: { type: string } }
            from: { type: string }
        no_autoload: { type: boolean }
        max_adapters: { type: integer, description: How many LoRA adapters the engine keeps in memory. }
    ClusterBackend:
      type: object
      required: [id, url, learned, models, health, standing, breaker, active, running, waiting, kv_usage, cache_tokens, block_tokens, weight, speed, role, owner, generation, novel_blocks, peers]
      properties:
        id: { type: string }
        url: { type: string }
        learned: { type: boolean, description: A peer configured it. }
        models: { type: [array, "null"], items: { type: string } }
        health: { type: string }
        standing: { type: string }
        breaker: { type: string }
        active: { type: integer, description: Requests reserved by all nodes. }
        running: { type: number, description: As the engine reports. }
        waiting: { type: number, description: As the engine reports. }
        waiting_for_connection: { type: integer, description: "Requests of this node beyond --max-connections." }
        kv_usage: { type: number }
        cache_tokens: { type: integer }
        block_tokens: { type: integer }
        cpu_tier_size: { type: number, description: "As a multiple of the GPU's cache, if the engine reports it." }
        lora_adapters: { type: array, items: { type: string } }
        stale_metrics: { type: string, enum: [unreadable, frozen], description: What is wrong with the engine's metrics. }
        last_error: { type: string }
        last_failure:
          type: object
          description: The last request of this node that has failed there.
          properties: { time: { type: string, format: date-time }, cause: { type: string } }
        reason: { type: string }
        zone: { type: string }
        lockstep: { type: string, description: Backends with the same name take each step together. }
        kind: { type: string, enum: [engine, provider], description: A provider is a hosted API outside your network. Status omits this field for an engine. }
        group: { type: string }
        weight: { type: number }
        speed: { type: number }
        role: { type: string }
        role_waits_for: { type: array, items: { type: string }, description: Nodes that keep its role from taking effect. }
        kv_transfer: { type: string }
        engine: { type: string, description: "Which engine it is, such as vllm; generic if that is unknown." }
        engine_version: { type: string }
        bootstrap_port: { type: integer, description: "Where a prefill engine with Mooncake or SGLang meets its decode engines." }
        transfers_paused: { type: boolean, description: "It gets no prefill requests, because its KV transfers fail." }
        avoided: { type: array, items: { $ref: "#/components/schemas/Avoidance" } }
        prefix_caching_off: { type: boolean, description: The engine reports that its prefix caching is off. }
        notes: { type: array, items: { type: string }, description: "What the engine does not report, and which flag it needs for that." }
        load_unknown: { type: boolean, description: The engine does not report running and waiting. }
        kv_usage_unknown: { type: boolean, description: The engine does not report kv_usage. }
        ranks: { type: array, items: { $ref: "#/components/schemas/Rank" }, description: "Its data-parallel ranks, if it has several." }
        capacity: { $ref: "#/components/schemas/Capacity" }
        last_minute: { $ref: "#/components/schemas/LastMinute" }
        room:
          type: object
          description: How full it is, under --max-active auto and while it takes requests.
          required: [limit, full, prefill_s]
          properties:
            limit: { type: string, enum: [memory, prefill, slots, time_per_token], description: The resource that lets the fewest further requests in. }
            full: { type: boolean, description: The tenants of the lowest priority class have to wait. }
            memory: { type: number, description: "The part of its KV memory that is in use or reserved, which may exceed 1. Absent if the size is unknown." }
            prefill_s: { type: number, description: Seconds of prefill that are outstanding. }
            slots: { type: integer, description: Absent if they are unknown. }
        owner: { type: string, description: The node that counts its load. }
        generation: { type: integer, description: How often its cache was found lost. }
        novel_blocks: { type: integer, description: Uncached blocks reserved by all nodes. }
        peers: { type: [object, "null"], additionalProperties: { type: string }, description: Its health as each peer sees it. }
    EventSource:
      type: object
      required: [backend, rank, by, state, blocks, block_size, problem, batches, events, gaps, replays, resets, damaged, dropped]
      properties:
        backend: { type: string }
        rank: { type: integer }
        by: { type: string, description: "events (read by this node), agent NAME or peer NAME." }
        state: { type: string }
        blocks: { type: integer }
        block_size: { type: integer }
        problem: { type: string }
        batches: { type: integer }
        events: { type: integer }
        gaps: { type: integer }
        replays: { type: integer }
        resets: { type: [object, "null"], additionalProperties: { type: integer } }
        damaged: { type: integer }
        dropped: { type: integer }
    KVIndexStatus:
      type: object
      required: [status, entries, blocks, bytes, max_bytes, dropped, sources, tokenizers, lost, distrusted]
      properties:
        status: { type: string }
        entries: { type: integer }
        blocks: { type: integer }
        bytes: { type: integer }
        max_bytes: { type: integer }
        dropped: { type: integer }
        sources: { type: array, items: { $ref: "#/components/schemas/EventSource" } }
        tokenizers:
          type: array
          items:
            type: object
            required: [model, way, problem, ways]
            properties:
              model: { type: string }
              way: { type: string }
              problem: { type: string }
              ways: { type: [object, "null"], additionalProperties: { type: string } }
        lost: { type: [array, "null"], items: { type: string } }
        distrusted: { type: [array, "null"], items: { type: string } }
    Rates:
      type: object
      required: [requests_per_second, tokens_per_second, concurrent]
      properties:
        requests_per_second: { type: number }
        tokens_per_second: { type: number }
        concurrent: { type: integer }
    Limit:
      type: object
      required: [tenant, owner, limit, here]
      properties:
        tenant: { type: string }
        model: { type: string }
        owner: { type: string }
        limit: { $ref: "#/components/schemas/Rates" }
        here: { $ref: "#/components/schemas/Rates" }
        cluster: { $ref: "#/components/schemas/Rates" }
        degraded: { type: boolean }
    DiscoverySource:
      type: object
      required: [source, state, backends]
      properties:
        source: { type: string }
        state: { type: string }
        backends: { type: integer }
        last_answer: { type: string }
        error: { type: string }
        borrowed_from: { type: string, description: The peer whose list is used until the discovery source responds. }
        models: { type: array, items: { type: string } }
    Backend:
      type: object
      required: [id, url, learned, models, health, standing, breaker, generation, active, running, waiting, kv_usage, cache_tokens, block_tokens, weight, speed, role]
      properties:
        id: { type: string }
        url: { type: string }
        learned: { type: boolean }
        models: { type: [array, "null"], items: { type: string } }
        health: { type: string }
        standing: { type: string }
        breaker: { type: string }
        generation: { type: integer }
        active: { type: integer }
        running: { type: number }
        waiting: { type: number }
        kv_usage: { type: number }
        cache_tokens: { type: integer }
        block_tokens: { type: integer }
        cpu_tier_size: { type: number, description: "As a multiple of the GPU's cache, if the engine reports it." }
        lora_adapters: { type: array, items: { type: string } }
        stale_metrics: { type: string, enum: [unreadable, frozen], description: What is wrong with the engine's metrics. }
        last_error: { type: string }
        last_failure:
          type: object
          description: The last request of this node that has failed there.
          properties: { time: { type: string, format: date-time }, cause: { type: string } }
        reason: { type: string }
        zone: { type: string }
        lockstep: { type: string, description: Backends with the same name take each step together. }
        kind: { type: string, enum: [engine, provider], description: A provider is a hosted API outside your network. Status omits this field for an engine. }
        group: { type: string }
        weight: { type: number }
        speed: { type: number }
        role: { type: string }
        role_waits_for: { type: array, items: { type: string } }
        kv_transfer: { type: string }
        engine: { type: string, description: "Which engine it is, such as vllm; generic if that is unknown." }
        engine_version: { type: string }
        bootstrap_port: { type: integer, description: "Where a prefill engine with Mooncake or SGLang meets its decode engines." }
        transfers_paused: { type: boolean }
        waiting_for_connection: { type: integer, description: "Requests of this node beyond --max-connections." }
        avoided: { type: array, items: { $ref: "#/components/schemas/Avoidance" } }
        prefix_caching_off: { type: boolean, description: The engine reports that its prefix caching is off. }
        load_unknown: { type: boolean, description: The engine does not report running and waiting. }
        kv_usage_unknown: { type: boolean, description: The engine does not report kv_usage. }
        ranks: { type: array, items: { $ref: "#/components/schemas/Rank" }, description: "Its data-parallel ranks, if it has several." }
        capacity: { $ref: "#/components/schemas/Capacity" }
    InForce:
      type: object
      required: [node, settings, backends]
      properties:
        node: { type: string }
        settings: { type: string, description: "A configuration file, with each value's origin as a comment." }
        backends: { type: array, items: { $ref: "#/components/schemas/AnyObject" }, description: "The backends of the settings, of discovery files and of commands that the node has, with their keys." }
        tenants: { type: array, items: { $ref: "#/components/schemas/AnyObject" }, description: "As in the keys file, but a key has only its note, its expiry and a fingerprint under the hash key, and a salt is has_cache_salt." }
        added: { type: array, items: { type: string }, description: "The backends that were added by an admin command, and that no file lists." }
        removed: { type: array, items: { type: string }, description: The listed backends that were removed by an admin command. }
        learned: { type: array, items: { type: string }, description: The backends that come from peers. }
        refused: { type: array, items: { type: string }, description: The flags whose files have changes that the node has rejected. }
    Cache:
      type: object
      required: [window_s, step_s, saved_tokens, models]
      properties:
        window_s: { type: number }
        step_s: { type: number }
        covered_s: { type: number, description: Less than window_s while all nodes are younger than that. Prompts from before their start count as new. }
        saved_tokens: { type: integer, description: Cached tokens since each running node's start. It falls when a node stops. }
        models: { type: array, items: { $ref: "#/components/schemas/ModelCache" }, description: "The busiest first. At most 100: the last, (others), has the rest." }
        lacks: { type: array, items: { type: string }, description: "Peers that gave no report, or have stopped or restarted within the window." }
    ModelCache:
      type: object
      required: [model, prompt_tokens, cached_tokens, new_tokens, missed_tokens, changed_tokens, unreported_tokens, follow_ups, follow_ups_kept, text, remedies]
      properties:
        model: { type: string }
        prompt_tokens: { type: integer, description: "Cached, new and missed ones; unreported_tokens if those are null." }
        cached_tokens: { type: [integer, "null"] }
        new_tokens: { type: [integer, "null"] }
        missed_tokens: { $ref: "#/components/schemas/MissedTokens" }
        changed_tokens: { type: [integer, "null"], description: A part of new_tokens. }
        busy_tokens: { type: integer, description: "The part of elsewhere whose engines were busy. Left out if 0." }
        forgotten_tokens: { type: integer, description: "The part of elsewhere that the block map had dropped, to make room or after --ttl. Left out if 0." }
        unreported_tokens: { type: integer, description: Prompt tokens of responses without a count of cached tokens. }
        follow_ups: { type: integer }
        follow_ups_kept: { type: integer }
        text: { type: string }
        remedies:
          type: array
          items:
            type: object
            required: [cause, text]
            properties:
              cause: { type: string, description: "evicted, elsewhere, lost or changed." }
              text: { type: string }
        series: { type: array, items: { $ref: "#/components/schemas/CachePoint" }, description: Oldest first. Status has none. }
    CachePoint:
      type: object
      required: [at_ms, prompt_tokens, cached_tokens, new_tokens, missed_tokens, changed_tokens, unreported_tokens, follow_ups, follow_ups_kept]
      properties:
        at_ms: { type: integer, description: The step's start in Unix time. }
        prompt_tokens: { type: integer }
        cached_tokens: { type: [integer, "null"] }
        new_tokens: { type: [integer, "null"] }
        missed_tokens: { $ref: "#/components/schemas/MissedTokens" }
        changed_tokens: { type: [integer, "null"] }
        busy_tokens: { type: integer }
        forgotten_tokens: { type: integer }
        unreported_tokens: { type: integer }
        follow_ups: { type: integer }
        follow_ups_kept: { type: integer }
    MissedTokens:
      type: [object, "null"]
      required: [evicted, elsewhere, lost]
      properties:
        evicted: { type: integer }
        elsewhere: { type: integer }
        lost: { type: integer }
    UsageRow:
      type: object
      required: [name, requests, failed, refused, prompt_tokens, cached_tokens, output_tokens, estimated_tokens, cached_share, first_token_p50_ms, first_token_p90_ms, running, waiting, longest_wait_s, share]
      properties:
        name: { type: string, description: "A tenant, (none) for clients without one; or a model, empty for requests without a known one." }
        requests: { type: integer, description: "Those that have ended, whatever their result." }
        failed: { type: integer, description: "With a status of 500 or above, or a broken stream." }
        refused: { type: integer, description: "Rejected with 429 by a rate limit or the queue." }
        invalid: { type: integer, description: "With another 4xx, or an error event that rejects the request." }
        abandoned: { type: integer, description: The client disconnected before the response was complete. }
        prompt_tokens: { type: integer }
        cached_tokens: { type: integer }
        output_tokens: { type: integer }
        estimated_tokens: { type: integer, description: Estimated tokens of the responses whose engine reported none. }
        cached_share: { type: [number, "null"], description: "The cached share of the prompt tokens, 0 to 1." }
        first_token_p50_ms: { type: [number, "null"], description: "Median time to first token of streams, including time in the queue." }
        first_token_p90_ms: { type: [number, "null"] }
        tpot_ms: { type: [number, "null"], description: "The mean time per token of streams, running ones included and flex ones left out." }
        room_share: { type: number, description: "With a queue, a tenant's part of what all tenants use of its models' engines, 0 to 1." }
        due_share: { type: number, description: The part that the settings give it. }
        behind_higher_priority: { type: boolean, description: "It waits, and has the lowest of several priorities, or a tenant of a higher one uses the same model." }
        flex:
          type: object
          description: The row's flex requests, while some of them wait.
          required: [answered, running, waiting, others_longest_wait_s]
          properties:
            answered: { type: integer }
            running: { type: integer }
            waiting: { type: integer }
            others_longest_wait_s: { type: number, description: The longest wait of the row's other requests. }
        running: { type: integer, description: Requests that are at an engine. }
        waiting: { type: integer, description: Requests that have waited in the gateway for 0.1 s or more. }
        over_limit: { type: integer, description: Further requests that wait for a concurrency limit. }
        longest_wait_s: { type: number }
        share: { type: [number, "null"], description: "Its part of all running requests, 0 to 1." }
    LastMinute:
      type: object
      description: The responses of a backend or a group to all nodes; absent for an idle backend. Times are means, and null if no response reports them.
      required: [answers, errors, cached_share, ttft_ms, tpot_ms, answer_ms]
      properties:
        answers: { type: integer }
        errors: { type: integer, description: "Attempts that failed there, also if another backend then served the request." }
        cached_share: { type: [number, "null"], description: "The cached share of the prompt tokens, 0 to 1." }
        ttft_ms: { type: [number, "null"], description: Time to the first token of a stream. }
        tpot_ms: { type: [number, "null"], description: Time per later token of a stream. }
        answer_ms: { type: [number, "null"], description: End-to-end latency. }
    Rank:
      type: object
      required: [rank, requests, cache_tokens]
      properties:
        rank: { type: integer, description: The number by which requests select it. }
        requests: { type: integer, description: Those that run or wait there. }
        cache_tokens: { type: integer, description: "Its part of the backend's cache, 0 if that is unknown." }
    Avoidance:
      type: object
      description: Some requests go to other backends, although this one is in service.
      required: [reason, detail]
      properties:
        reason: { type: string, description: "client_failures, queue_full, key_refused, missing_path, short_context, skipped, refusing, model_failures or other_model." }
        detail: { type: string, description: Which requests were the latest to be affected. }
    Explanation:
      type: object
      required: [phase, policy, reason, chain_blocks, matched_blocks, novel_blocks, backend, owner, degraded, block_unit, candidates]
      properties:
        phase: { type: string }
        policy: { type: string }
        reason: { type: string }
        chain_blocks: { type: integer }
        matched_blocks: { type: integer }
        novel_blocks: { type: integer }
        backend: { type: string }
        owner: { type: string }
        degraded: { type: boolean }
        block_unit: { type: string }
        index: { type: string }
        fallback: { type: string }
        session: { type: string }
        prefill: { type: string }
        rank: { type: integer, description: The data-parallel rank that the gateway selected. }
        prefix_change: { type: string }
        predicted_cached_tokens: { type: integer }
        candidates: { type: array, items: { $ref: "#/components/schemas/Candidate" } }
        cached_tokens:
          type: object
          additionalProperties:
            type: object
            required: [predicted, reported, answers, less, more]
            properties:
              predicted: { type: integer }
              reported: { type: integer }
              answers: { type: integer }
              less: { type: integer }
              more: { type: integer }
        room: { type: integer, description: "With --max-active, the free slots of the backends that can take the request." }
        note: { type: string, description: Why a real request may get another decision. }
    Candidate:
      type: object
      required: [backend, eligible, why, matched_blocks, index, load, cost]
      properties:
        backend: { type: string }
        eligible: { type: boolean }
        why: { type: string, description: 'Such as "chosen", "costs more" or, with --max-active, "has no free slot" and "left to lower priorities".' }
        reason: { type: string, description: Why the backend is unhealthy or avoided. }
        matched_blocks: { type: integer }
        index: { type: string }
        load: { type: number, description: "Bytes of its reserved prefill and 512 for each active request, divided by its weight." }
        cost: { type: number }
        terms: { $ref: "#/components/schemas/CostTerms" }
    CostTerms:
      type: object
      description: The parts of a cost under the policy `cost`. Each is a time, given as the bytes of prompt that the model computes in that time. Parts that are 0 are left out.
      properties:
        queue: { type: number, description: "The wait for other prompts, for a slot, and for room in the cache." }
        prefill: { type: number, description: "The uncached part of the prompt, with the delay that it causes to others." }
        decode: { type: number, description: How much this response and the backend's other responses slow each other down. }
        session: { type: number, description: What the choice costs later turns. }
        loading: { type: number, description: A model or an adapter that the backend has to load. }
        zone: { type: number, description: A backend in another zone than the node's. }
    KVIndexPage:
      type: object
      required: [block_count, blocks, models, status]
      properties:
        block_count: { type: integer }
        blocks:
          type: array
          items:
            type: object
            required: [model, tier, token_count, token_sample, workers]
            properties:
              model: { type: string }
              tier: { type: string }
              token_count: { type: integer }
              token_sample: { type: [array, "null"], items: { type: integer }, description: Its first two tokens. }
              workers: { type: [array, "null"], items: { type: string } }
        models: { type: [array, "null"], items: { type: string } }
        next: { type: string, description: The cursor of the next page. }
        status: { type: string, description: "disabled, learning, live or lost." }
    Second:
      type: object
      required: [second, requests, errors, refused, degraded, prompt_tokens, cached_tokens, output_tokens, ttft_p50_ms, ttft_p90_ms, in_flight, queued, reasons]
      properties:
        second: { type: integer, description: Unix time. }
        requests: { type: integer }
        errors: { type: integer, description: "Status 500 and above, or a broken stream." }
        refused: { type: integer, description: "Status 400 to 499, such a rejection within a stream, or the client left." }
        degraded: { type: integer }
        prompt_tokens: { type: integer }
        cached_tokens: { type: integer }
        output_tokens: { type: integer }
        ttft_p50_ms: { type: [number, "null"] }
        ttft_p90_ms: { type: [number, "null"] }
        ttft_10s_p50_ms: { type: number, description: Of all streams of this second and the nine before it; absent without any. }
        ttft_10s_p90_ms: { type: number }
        in_flight: { type: integer }
        queued: { type: integer }
        reasons: { type: [object, "null"], additionalProperties: { type: integer } }
    Minute:
      type: object
      required: [over_s, requests, errors, refused, degraded, prompt_tokens, cached_tokens, output_tokens, ttft_p50_ms, ttft_p90_ms, in_flight, queued, reasons]
      properties:
        over_s: { type: integer }
        requests: { type: integer }
        errors: { type: integer }
        refused: { type: integer }
        degraded: { type: integer }
        prompt_tokens: { type: integer }
        cached_tokens: { type: integer }
        output_tokens: { type: integer }
        ttft_p50_ms: { type: [number, "null"] }
        ttft_p90_ms: { type: [number, "null"] }
        in_flight: { type: integer }
        queued: { type: integer }
        reasons: { type: [object, "null"], additionalProperties: { type: integer } }
    RecentDecision:
      type: object
      required: [seq, time, request_id, endpoint, model, status, attempts, streamed, body_bytes, ttft_ms, duration_ms, gateway_ms, queued_ms, prompt_tokens, cached_tokens, output_tokens, decision, candidates_listed, candidates_left_out]
      properties:
        seq: { type: integer }
        time: { type: string }
        request_id: { type: string }
        trace: { type: string }
        endpoint: { type: string }
        model: { type: string }
        alias: { type: string }
        tenant: { type: string }
        status: { type: integer }
        code: { type: string }
        attempts: { type: integer }
        streamed: { type: boolean }
        body_bytes: { type: integer }
        ttft_ms: { type: number }
        duration_ms: { type: number }
        gateway_ms: { type: number }
        queued_ms: { type: number }
        prompt_tokens: { type: integer }
        cached_tokens: { type: integer }
        output_tokens: { type: integer }
        decision: { $ref: "#/components/schemas/Decision" }
        candidates_listed: { type: integer }
        candidates_left_out: { type: integer }
    Decision:
      type: object
      required: [phase, policy, reason, chain_blocks, matched_blocks, novel_blocks, backend, owner, degraded, block_unit, candidates]
      properties:
        phase: { type: string }
        policy: { type: string }
        reason: { type: string }
        chain_blocks: { type: integer }
        matched_blocks: { type: integer }
        novel_blocks: { type: integer }
        backend: { type: string }
        owner: { type: string }
        degraded: { type: boolean }
        block_unit: { type: string }
        index: { type: string }
        fallback: { type: string }
        session: { type: string }
        prefill: { type: string }
        rank: { type: integer, description: The data-parallel rank that the gateway selected. }
        prefix_change: { type: string }
        predicted_cached_tokens: { type: integer }
        candidates: { type: array, items: { $ref: "#/components/schemas/Candidate" } }
    ModelMinute:
      type: object
      required: [model, requests, errors, refused, degraded, prompt_tokens, cached_tokens, output_tokens, ttft_p50_ms, ttft_p90_ms, in_flight, queued, reasons]
      properties:
        model: { type: string }
        requests: { type: integer }
        errors: { type: integer }
        refused: { type: integer }
        degraded: { type: integer }
        prompt_tokens: { type: integer }
        cached_tokens: { type: integer }
        output_tokens: { type: integer }
        ttft_p50_ms: { type: [number, "null"] }
        ttft_p90_ms: { type: [number, "null"] }
        in_flight: { type: integer }
        queued: { type: integer }
        reasons: { type: [object, "null"], additionalProperties: { type: integer } }
    Live:
      type: object
      required: [now, window_s, last_minute, seconds, models, nodes]
      properties:
        now: { type: integer }
        window_s: { type: integer }
        last_minute: { $ref: "#/components/schemas/Minute" }
        seconds: { type: array, items: { $ref: "#/components/schemas/Second" } }
        models: { type: array, items: { $ref: "#/components/schemas/ModelMinute" } }
        nodes: { type: integer }
        missing_nodes: { type: array, items: { type: string }, description: "Nodes that did not respond, or have stopped or restarted within the period." }
    NewBackend:
      type: object
      required: [url]
      properties:
        url: { type: string }
        id: { type: string }
        weight: { type: number }
        models: { type: array, items: { type: string } }
        cache_tokens: { type: integer }
        slots: { type: integer }
        events: { type: string }
        zone: { type: string }
        lockstep: { type: string, description: Backends with the same name take each step together. }
        kind: { type: string, enum: [engine, provider], description: A provider is a hosted API outside your network. Status omits this field for an engine. }
        group: { type: string }
        role: { type: string }
        kv_transfer: { type: string }
        bootstrap_port: { type: integer }
    Error:
      type: object
      required: [error]
      properties:
        error:
          type: object
          required: [message, type, param, code]
          properties:
            message: { type: string }
            type: { type: string }
            param: { type: [string, "null"] }
            code: { type: string, description: Stable; see errors.md. }
    FlatError:
      type: object
      required: [error, error_type, code]
      properties:
        error: { type: string }
        error_type: { type: string }
        code: { type: string }
    Worker:
      type: object
      required: [id, url, model_id, worker_type, is_healthy, load, connection_mode, priority, cost, metadata, disable_health_check]
      properties:
        id: { type: string }
        url: { type: string }
        model_id: { type: string }
        worker_type: { type: string }
        is_healthy: { type: boolean }
        load: { type: integer }
        connection_mode: { type: string }
        priority: { type: integer }
        cost: { type: number }
        metadata: { type: object, additionalProperties: { type: string } }
        disable_health_check: { type: boolean }
    WorkerChange:
      type: object
      required: [success, status, worker_id, url, location, message]
      properties:
        success: { type: boolean }
        status: { type: string }
        worker_id: { type: string }
        url: { type: string }
        location: { type: string }
        message: { type: string }
    Readiness:
      type: object
      required: [status, healthy_workers, total_workers]
      properties:
        status: { type: string }
        healthy_workers: { type: integer }
        total_workers: { type: integer }
        reason: { type: string }
    EngineResult:
      type: object
      required: [success]
      properties:
        backend: { type: string }
        worker: { type: string }
        node: { type: string, description: "A peer that routes to the engine, if this node does not." }
        success: { type: boolean }
        status: { type: integer }
        unchanged: { type: boolean, description: "It had the adapter to load from the same path, or lacked the one to unload." }
        response: { description: "The engine's JSON, or its text as a string." }
        error: { type: string }
    ControlReport:
      type: object
      required: [success, status, message, results, total_workers]
      properties:
        success: { type: boolean }
        status: { type: string }
        message: { type: string }
        results: { type: array, items: { $ref: "#/components/schemas/EngineResult" } }
        total_workers: { type: integer }
        workers_flushed: { type: integer, description: The engines that have cleared their caches. }
        total_http_workers: { type: integer }
        error: { type: string }
        failed: { type: array, items: { $ref: "#/components/schemas/EngineResult" } }
      additionalProperties: { description: "After a success, the first engine's own fields." }
    BackendList:
      type: object
      required: [backends]
      properties:
        backends: { type: array, items: { $ref: "#/components/schemas/Backend" } }
    AddedBackend:
      type: object
      required: [id, url, state]
      properties:
        id: { type: string }
        url: { type: string }
        state: { type: string }
    DecisionList:
      type: object
      required: [newest, kept, decisions]
      properties:
        newest: { type: integer }
        kept: { type: integer }
        decisions: { type: array, items: { $ref: "#/components/schemas/RecentDecision" } }
    NewKey:
      type: object
      required: [tenant]
      properties:
        tenant: { type: string }
        hash: { type: string, description: "sha256: and the hash of a key that you have made. Without it the node makes a key." }
        note: { type: string }
        expires: { type: string, description: "The last day on which the key works, or a time." }
    KeyChange:
      type: object
      required: [tenant, fingerprint, confirmed, saved]
      properties:
        key: { type: string, description: The new key if the node has made it. It is shown only once. }
        tenant: { type: string }
        fingerprint: { type: string }
        note: { type: string }
        confirmed: { type: array, items: { type: string }, description: The nodes that have applied the change. }
        saved: { type: array, items: { type: string }, description: The ones that have saved it in a state directory. }
        unconfirmed: { type: array, items: { type: string }, description: The nodes that get the change when they are reached again. }
        separate: { type: array, items: { type: string }, description: The nodes that share no keys with this one. }
    KeyList:
      type: object
      required: [keys, known_since]
      properties:
        keys:
          type: array
          items:
            type: object
            required: [tenant, fingerprint]
            properties:
              tenant: { type: string }
              fingerprint: { type: string }
              note: { type: string }
              expires: { type: string }
              line: { type: integer, description: In this node's keys file. }
              last_used: { type: string, description: When its last request came. }
        known_since: { type: string, description: When the youngest node has started. An earlier use may have been forgotten. }
        missing_nodes: { type: array, items: { type: string }, description: "Nodes that did not respond, or have stopped or restarted within ten minutes." }
    RequestList:
      type: object
      required: [requests, matched, unfinished, complete_since, delays, nodes]
      properties:
        requests: { type: array, items: { $ref: "#/components/schemas/RecentRequest" } }
        matched: { type: integer, description: Also those beyond the limit. }
        unfinished: { type: integer, description: Matches that wait or run and were not asked for. }
        complete_since: { type: string, description: Since when the nodes have every request. }
        partial: { type: boolean, description: The query asks for an earlier time. }
        delays:
          type: array
          description: The timelines of the last ten minutes' matches, summed by model.
          items:
            type: object
            required: [model, requests, timeline]
            properties:
              model: { type: string }
              requests: { type: integer }
              timeline: { type: array, items: { $ref: "#/components/schemas/Span" } }
        nodes: { type: integer, description: How many were searched. }
        missing_nodes: { type: array, items: { type: string }, description: "Nodes that did not respond, or have stopped or restarted within ten minutes." }
        outdated_nodes: { type: array, items: { type: string }, description: Never set. Every node of a cluster can search. }
    RecentRequest:
      type: object
      required: [request_id, node, time, endpoint, model, result, status, streamed, duration_ms, main_delay, timeline, backend, attempts,
        matched_blocks, chain_blocks, prompt_tokens, cached_tokens, output_tokens]
      properties:
        request_id: { type: string }
        node: { type: string }
        time: { type: string, description: When it came. }
        trace: { type: string }
        endpoint: { type: string }
        model: { type: string, description: Truncated at 128 bytes. }
        alias: { type: string, description: "Truncated at 64 bytes, as are tenant and user." }
        tenant: { type: string }
        user: { type: string }
        key: { type: string, description: Its API key's fingerprint. }
        key_note: { type: string }
        result: { type: string, description: "answered, failed, refused, invalid, abandoned or unfinished." }
        stage: { type: string, description: "held, queued or running, while it is unfinished. The status is then 0, and duration_ms its age." }
        status: { type: integer }
        code: { type: string }
        streamed: { type: boolean }
        duration_ms: { type: number }
        first_token_ms: { type: number, description: "Time to first token of a stream that has had output, including time in the queue." }
        delay_ms: { type: number, description: The duration without the time for generating the response at the model's usual speed. }
        main_delay: { type: string, description: "The stage with most of the delay, or none." }
        held_ms: { type: number, description: How long session admission queued the request. }
        backlog: { type: integer, description: "Requests that waited inside the engine when this one did, which may include it." }
        timeline: { type: array, items: { $ref: "#/components/schemas/Span" } }
        backend: { type: string }
        prefill_backend: { type: string }
        attempts: { type: integer }
        failed_attempts:
          type: array
          description: The last three that led to a retry.
          items:
            type: object
            required: [backend, status, duration_ms]
            properties:
              backend: { type: string }
              status: { type: integer, description: 0 without a response. }
              failure: { type: string }
              duration_ms: { type: number }
        reason: { type: string }
        matched_blocks: { type: integer }
        chain_blocks: { type: integer }
        prompt_tokens: { type: [integer, "null"] }
        cached_tokens: { type: [integer, "null"] }
        output_tokens: { type: [integer, "null"] }
        tokens_estimated: { type: boolean }
        miss_cause: { type: string, description: "evicted, elsewhere, lost or changed." }
        missed_tokens: { type: integer }
        changed_tokens: { type: integer }
    Span:
      type: object
      required: [stage, ms]
      properties:
        stage: { type: string, description: "gateway, queue, retry, load, backlog, prefill, decode or engine." }
        ms: { type: number }
    WorkerList:
      type: object
      required: [workers, total, stats]
      properties:
        workers: { type: array, items: { $ref: "#/components/schemas/Worker" } }
        total: { type: integer }
        stats:
          type: object
          required: [prefill_count, decode_count, regular_count]
          properties:
            prefill_count: { type: integer }
            decode_count: { type: integer }
            regular_count: { type: integer }
    WorkerURLs:
      type: object
      required: [urls]
      properties:
        urls: { type: array, items: { type: string } }
    WorkerLoads:
      type: object
      required: [workers]
      properties:
        workers:
          type: array
          items:
            type: object
            required: [worker, load]
            properties:
              worker: { type: string }
              load: { type: integer }
    NewWorker:
      type: object
      required: [url]
      properties:
        url: { type: string }
        worker_type: { type: string }
        bootstrap_port: { type: integer }
      additionalProperties: { description: "Ignored, but api_key is rejected." }
    ModelInfo:
      type: object
      properties:
        model_path: { type: string }
        served_model_name: { type: string }
      additionalProperties: { description: The engine's own fields. }
    ServerInfo:
      type: object
      required: [router_manager, routers_count, workers_count]
      properties:
        router_manager: { type: boolean }
        routers_count: { type: integer }
        workers_count: { type: integer }
      additionalProperties: { description: The engine's own fields. }
    AnyObject: { type: object, additionalProperties: { description: Any value. } }
