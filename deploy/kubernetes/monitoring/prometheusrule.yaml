# Made of deploy/prometheus/alerts.yaml by make deploy-update.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  labels:
    app.kubernetes.io/instance: kvca
    app.kubernetes.io/name: kvca
  name: kvca
spec:
  groups:
  - name: kvca-requests
    rules:
    - alert: KVCANodeDown
      annotations:
        action: Check the node's log and its supervisor, and run `kvca status` on
          another node. Make sure that the load balancer has removed it (/readyz).
        meaning: The node is gone, or its admin port is unreachable. If it is gone,
          its peers have taken over its backends and keep serving.
        runbook_url: file:///usr/share/doc/kvca/docs/cluster.md#when-a-node-fails
        summary: '{{ $labels.instance }} can''t be scraped'
      expr: up == 0 and on (job) group by (job) (last_over_time(kvca_build_info[1d]))
      for: 2m
      labels:
        severity: warning
    - alert: KVCAAllNodesDown
      annotations:
        action: 'Request /readyz at a node''s --listen address. Check what the nodes
          have in common: the last rollout, configuration, network or host. If the
          job was shut down on purpose, silence this alert; it ends after a day.'
        meaning: 'Clients probably get no responses: every node is gone, or Prometheus
          can reach none. No other KVCA alert can fire meanwhile.'
        runbook_url: file:///usr/share/doc/kvca/docs/troubleshoot.md#starting-and-reloading
        summary: no node of {{ $labels.job }} can be scraped
      expr: group by (job) (last_over_time(kvca_build_info[1d])) unless on (job) group
        by (job) (kvca_build_info)
      for: 1m
      labels:
        severity: critical
    - alert: KVCAErrors
      annotations:
        action: Check `code` in the access log. backend_* and stream_broken point
          to the engines, so read their logs. no_backend means that the fleet is down.
          gateway_busy means too little memory for bodies or too few connections.
        meaning: More than 2 % of requests get a 5xx status, after all retries.
        runbook_url: file:///usr/share/doc/kvca/docs/errors.md
        summary: '{{ $value | humanizePercentage }} of requests fail'
      expr: |
        sum by (job) (rate(kvca_requests_total{code=~"5.."}[5m]))
          / sum by (job) (rate(kvca_requests_total[5m])) > 0.02
      for: 5m
      labels:
        severity: critical
    - alert: KVCANoBackendOfModel
      annotations:
        action: Run `kvca status`. If no backend of the model is healthy, start or
          undrain one. If all are healthy and KVCAQueueShed also fires, the fleet
          is too small.
        meaning: No backend of the model can take requests, or the gateway has no
          capacity for them.
        runbook_url: file:///usr/share/doc/kvca/docs/troubleshoot.md#a-backend-is-out-of-service
        summary: '{{ $value | humanizePercentage }} of requests for {{ $labels.model
          }} get 502 or 503'
      expr: |
        sum by (job, model) (rate(kvca_requests_total{code=~"502|503",model!=""}[5m]))
          / sum by (job, model) (rate(kvca_requests_total{model!=""}[5m])) > 0.05
      for: 2m
      labels:
        severity: critical
    - alert: KVCAAllBackendsDown
      annotations:
        action: If other nodes see the backends as healthy, check this node's network.
          Otherwise check the engines. `kvca status` shows the state of each.
        meaning: This node sees every backend as starting, unhealthy, broken or draining.
          It still tries one.
        runbook_url: file:///usr/share/doc/kvca/docs/troubleshoot.md#a-backend-is-out-of-service
        summary: '{{ $labels.instance }} has no usable backend'
      expr: max by (job, instance) (kvca_backend_up) == 0
      for: 1m
      labels:
        severity: critical
    - alert: KVCABackendDown
      annotations:
        action: Check the engine's log and `curl BACKEND/health`. It is used again
          within 5 s of becoming healthy. If it is gone for good, remove it.
        meaning: Its health checks fail or its circuit breaker is open. Its requests
          go to other backends, which must prefill them again.
        runbook_url: file:///usr/share/doc/kvca/docs/troubleshoot.md#a-backend-is-out-of-service
        summary: backend {{ $labels.backend }} is down for every node
      expr: |
        max by (job, backend) (kvca_backend_up) == 0
          unless max by (job, backend) (kvca_backend_standing{standing=~"draining|pod_not_ready"}) == 1
      for: 2m
      labels:
        severity: warning
    - alert: KVCAPodNotReady
      annotations:
        action: Run `kubectl describe pod` and `kubectl logs --previous`. If a busy
          engine misses its probe, raise the probe's timeoutSeconds.
        meaning: The engine has crashed, or it misses its readiness probe. Its requests
          go to other backends, which must prefill them again.
        runbook_url: file:///usr/share/doc/kvca/docs/troubleshoot.md#a-backend-is-out-of-service
        summary: the pod of backend {{ $labels.backend }} is not ready
      expr: |
        max by (job, backend) (kvca_backend_up) == 0
          and max by (job, backend) (kvca_backend_standing{standing="pod_not_ready"}) == 1
      for: 2m
      labels:
        severity: warning
    - alert: KVCABackendViewsDiffer
      annotations:
        action: Run `kvca status` on each node to find those that can't reach it.
          Check the route and firewall between those nodes and the backend.
        meaning: Some nodes reach the backend and some do not, so its load is uneven.
        runbook_url: file:///usr/share/doc/kvca/docs/cluster.md#settings-that-must-match
        summary: nodes disagree on the health of {{ $labels.backend }}
      expr: max by (job, backend) (kvca_backend_health_differs) > 0
      for: 5m
      labels:
        severity: warning
    - alert: KVCABreakerOpens
      annotations:
        action: The label reason of kvca_backend_breaker_opens_total says how it fails.
          Read the engine's log, and drain the backend if the failures continue.
        meaning: 'The backend passes health checks but fails requests. Usual causes:
          out of memory, a broken worker, or a short keep-alive timeout.'
        runbook_url: file:///usr/share/doc/kvca/docs/failures.md#circuit-breakers
        summary: the circuit breaker of {{ $labels.backend }} opened {{ $value | humanize
          }} times in 10 minutes
      expr: sum by (job, backend) (increase(kvca_backend_breaker_opens_total[10m]))
        > 3
      labels:
        severity: warning
    - alert: KVCABackendFailsClient
      annotations:
        action: The gateway's log shows the client. Read the engine's log, and drain
          the backend if the engine is at fault.
        meaning: The circuit breaker stays closed, since only one client has failed.
          Either that client sends bad requests, or it sends most of the traffic and
          the engine is broken.
        runbook_url: file:///usr/share/doc/kvca/docs/troubleshoot.md#avoided-backends
        summary: '{{ $labels.backend }} keeps failing the requests of a client'
      expr: sum by (job, backend) (increase(kvca_backend_avoided_total{reason="client_failures"}[10m]))
        > 3
      labels:
        severity: warning
    - alert: KVCABackendLostState
      annotations:
        action: '`kvca status` shows the model and the adapters. Send the load or
          the update again; see docs/training.md.'
        meaning: An engine that restarts or joins has only what its command line loads.
          With old weights it gets no requests, and an adapter's clients get 404 once
          no engine has it.
        runbook_url: file:///usr/share/doc/kvca/docs/training.md#after-an-engine-restarts
        summary: '{{ $labels.backend }} is missing {{ $labels.kind }} that were loaded
          through the gateway'
      expr: max by (job, backend, kind) (kvca_backend_lost_state) > 0
      for: 2m
      labels:
        severity: warning
    - alert: KVCARetriesDenied
      annotations:
        action: 'Find the failing backends: see KVCABackendDown, KVCABreakerOpens,
          and 429 from engines. The fleet is more often full than broken: add backends
          or set limits.'
        meaning: More than 20 % of requests fail at their first backend, so clients
          see errors that a retry might have avoided.
        runbook_url: file:///usr/share/doc/kvca/docs/failures.md#retries
        summary: '{{ $value | humanize }} requests were not retried: the retry budget
          is spent'
      expr: sum by (job) (increase(kvca_retries_denied_total[5m])) > 0
      for: 5m
      labels:
        severity: warning
    - alert: KVCABrokenResponses
      annotations:
        action: Look for engines that are killed (out of memory) or restarted without
          a drain, and for a proxy in front of the engines with a response timeout.
        meaning: Engines end streams before they are complete; clients see an error
          event and a closed connection.
        runbook_url: file:///usr/share/doc/kvca/docs/failures.md
        summary: '{{ $value | humanizePercentage }} of responses break off'
      expr: |
        sum by (job) (rate(kvca_broken_responses_total[10m]))
          / sum by (job) (rate(kvca_requests_total[10m])) > 0.005
      for: 5m
      labels:
        severity: warning
    - alert: KVCAPanics
      annotations:
        action: 'The log has `request panicked` with a stack trace: keep it for a
          bug report. Roll back to the previous version if it repeats.'
        meaning: A bug in KVCA failed a request with internal_error. Other requests
          were not affected.
        runbook_url: file:///usr/share/doc/kvca/docs/contributing.md#report-a-bug
        summary: '{{ $labels.instance }} recovered from a panic'
      expr: sum by (job, instance) (increase(kvca_panics_total[1h])) > 0
      labels:
        severity: critical
    - alert: KVCAGatewaySlow
      annotations:
        action: See which of kvca_decision_seconds, kvca_index_tokens_seconds and
          kvca_cluster_owner_call_seconds has grown. If none has, give the node more
          CPU.
        meaning: Hashing, tokenizing, routing or connecting is slow. The node is short
          of CPU, or waits for tokens or for backend owners.
        runbook_url: file:///usr/share/doc/kvca/docs/install.md#cpu
        summary: 1 % of requests spend {{ $value | humanizeDuration }} or more in
          the gateway itself
      expr: |
        histogram_quantile(0.99, sum by (job, le) (rate(kvca_gateway_seconds_bucket[5m]))) > 0.05
      for: 10m
      labels:
        severity: warning
  - name: kvca-cluster
    rules:
    - alert: KVCASplitBrain
      annotations:
        action: 'kvca_cluster_members on each node shows the groups. If kvca_cluster_refused_total
          grows, the secret, hash key, block size or cluster name differs: see `node
          refused` in the log. Otherwise check the gossip port (TCP and UDP) and --join.
          The cluster heals once the nodes reach each other.'
        meaning: 'A node sees fewer live members than there are: the network is partitioned,
          or peers reject the node. It stays ready and runs standalone, counting only
          its own load.'
        runbook_url: file:///usr/share/doc/kvca/docs/troubleshoot.md#clusters
        summary: nodes of {{ $labels.job }} do not see the same cluster
      expr: |
        max by (job) (kvca_cluster_members{state="alive"}) != min by (job) (kvca_cluster_members{state="alive"})
          or min by (job) (kvca_cluster_members{state="alive"}) < count by (job) (kvca_cluster_members{state="alive"})
      for: 2m
      labels:
        severity: critical
    - alert: KVCANotReady
      annotations:
        action: The log and `not_ready` in /cluster/status say what is missing. Check
          its --backend and --discover settings, and its route to the engines.
        meaning: The node does not have the backends that its peers have, or can reach
          none of them, so /readyz is 503. A rollout stops here.
        runbook_url: file:///usr/share/doc/kvca/docs/cluster.md#readiness
        summary: '{{ $labels.instance }} has started and does not become ready'
      expr: kvca_cluster_lacks_backends == 1 or kvca_cluster_ready == 0
      for: 2m
      labels:
        severity: warning
    - alert: KVCALinkDown
      annotations:
        action: Check the --link port (TCP) between the two, and their certificates
          and secrets. kvca_link_handshake_failures_total and the log give the cause.
        meaning: The nodes see each other by gossip but have no TCP link. Reservations
          between them are degraded, and their block maps drift apart.
        runbook_url: file:///usr/share/doc/kvca/docs/cluster.md#when-a-link-is-down
        summary: '{{ $labels.instance }} has no link with {{ $labels.peer }}'
      expr: kvca_link_up == 0
      for: 5m
      labels:
        severity: warning
    - alert: KVCADegraded
      annotations:
        action: Check kvca_cluster_degraded_total by reason. `timeout` and `hung`
          mean a node short of CPU or a slow network (see --owner-budget). `down`
          means a broken link.
        meaning: Backend owners are down, hung or slow, so several nodes may pick
          the same idle backend at once. No request fails, but load is less even.
        runbook_url: file:///usr/share/doc/kvca/docs/how-it-works.md#owners
        summary: '{{ $value | humanizePercentage }} of requests are routed without
          a reply from the backend''s owner'
      expr: |
        sum by (job) (rate(kvca_decisions_degraded_total[5m]))
          / sum by (job) (rate(kvca_decisions_total[5m])) > 0.05
      for: 5m
      labels:
        severity: warning
    - alert: KVCADivergence
      annotations:
        action: Check kvca_cluster_delta_overflows_total, kvca_cluster_frames_dropped_total
          and kvca_link_dropped_frames_total. The link is too slow for the updates,
          or a node is short of CPU.
        meaning: Block map updates between the two nodes keep getting lost, so they
          route differently.
        runbook_url: file:///usr/share/doc/kvca/docs/how-it-works.md#how-a-cluster-works
        summary: '{{ $labels.instance }} was missing {{ $value | humanize }} block
          map entries that {{ $labels.peer }} had'
      expr: |
        max by (job, instance, peer) (kvca_cluster_divergence_locations) > 1000
          and on (job, instance, peer)
        max by (job, instance, peer) (kvca_cluster_divergence_locations)
          / on (job, instance) group_left max by (job, instance) (kvca_block_map_locations) > 0.05
      for: 10m
      labels:
        severity: warning
    - alert: KVCAPeerDirty
      annotations:
        action: Check that the link is up (kvca_link_up) and that kvca_cluster_comparisons_total
          grows. Restart the peer if it hangs.
        meaning: The automatic repair should take seconds, and has not finished.
        runbook_url: file:///usr/share/doc/kvca/docs/cluster.md#when-a-link-is-down
        summary: '{{ $labels.peer }} has missed block map updates from {{ $labels.instance
          }}'
      expr: kvca_cluster_peer_dirty == 1
      for: 5m
      labels:
        severity: warning
    - alert: KVCANameConflict
      annotations:
        action: The log shows both addresses; give one of them its own --node-name.
        meaning: Peers reject the second node, which runs standalone.
        runbook_url: file:///usr/share/doc/kvca/docs/troubleshoot.md#clusters
        summary: two live nodes have the same name
      expr: sum by (job) (increase(kvca_cluster_name_conflicts_total[10m])) > 0
      labels:
        severity: critical
  - name: kvca-routing
    rules:
    - alert: KVCAFinding
      annotations:
        action: '`kvca status` shows the backend or model, what it costs and what
          to do; see docs/findings.md.'
        meaning: For most of ten minutes, status has reported a problem with an engine,
          a node, a tenant's service or the settings. The manual explains each kind
          of finding.
        runbook_url: file:///usr/share/doc/kvca/docs/findings.md
        summary: the gateway reports the finding {{ $labels.kind }}
      expr: max by (job, kind) (avg_over_time(kvca_findings{kind!~"expiring_certificate|lost_weights|lost_adapter|thrashing|block_map_full|refused_file|nodes_differ|lost_access_log|lost_log|lost_traces|better_group|user_yields"}[10m]))
        > 0.5
      for: 2m
      labels:
        severity: warning
    - alert: KVCAGroupSharesDiffer
      annotations:
        action: Compare kvca_group_share_ratio by instance, and give every node the
          same --group-share.
        meaning: Different nodes send a conversation to different groups, so conversations
          lose their caches. After a rollback, some nodes still send traffic to the
          canary.
        runbook_url: file:///usr/share/doc/kvca/docs/make-changes.md#try-a-new-version
        summary: nodes give the group {{ $labels.group }} different shares of {{ $labels.model
          }}
      expr: max by (job, model, group) (kvca_group_share_ratio) != min by (job, model,
        group) (kvca_group_share_ratio)
      for: 10m
      labels:
        severity: warning
    - alert: KVCAPredictionDrift
      annotations:
        action: If predicted is higher, look in `kvca status` for a backend that caches
          less than the others, check its cache_tokens, lower --ttl, and look for
          traffic that bypasses the gateway. If it is lower, raise --ttl or --max-index-bytes.
          KV events (--events) replace the estimate.
        meaning: The gateway's estimate of the caches is wrong. Engines evict sooner
          than it expects (predicted is higher), or later (predicted is lower).
        runbook_url: file:///usr/share/doc/kvca/docs/engines.md#caches
        summary: predicted and reported cached tokens differ by {{ $value | humanizePercentage
          }} of all prompt tokens
      expr: |
        abs(sum by (job) (rate(kvca_predicted_cached_tokens_total[30m])) - sum by (job) (rate(kvca_reported_cached_tokens_total[30m])))
          / sum by (job) (rate(kvca_usage_prompt_tokens_total[30m])) > 0.1
      for: 30m
      labels:
        severity: warning
    - alert: KVCAIndexFallback
      annotations:
        action: Check kvca_index_fallback_total by reason. docs/kv-events.md explains
          each reason.
        meaning: 'The KV index can''t be used: tokens arrive too late, there is no
          event publisher, or its predictions are wrong.'
        runbook_url: file:///usr/share/doc/kvca/docs/kv-events.md#what-is-not-indexed
        summary: '{{ $value | humanizePercentage }} of requests fall back from the
          KV index to the block map'
      expr: |
        sum by (job) (rate(kvca_index_fallback_total{reason!~"unsupported_endpoint|private_key"}[10m]))
          / (sum by (job) (rate(kvca_index_fallback_total[10m])) + sum by (job) (rate(kvca_index_tokens_total[10m]))) > 0.2
      for: 15m
      labels:
        severity: warning
    - alert: KVCAEventsSilent
      annotations:
        action: The PROBLEM column of `kvca status --details` gives the cause. Check
          the event socket, its port and the engine's --kv-events-config.
        meaning: The KV index treats this engine's cache as empty while other engines
          of its model send events.
        runbook_url: file:///usr/share/doc/kvca/docs/kv-events.md#check-that-it-works
        summary: no KV cache events arrive from {{ $labels.backend }}
      expr: max by (job, backend, rank) (kvca_events_live) == 0
      for: 5m
      labels:
        severity: warning
    - alert: KVCAMemoryNearBound
      annotations:
        action: Raise --max-index-bytes (the block map) or --max-kv-index-bytes (the
          KV index) on all nodes; see docs/install.md.
        meaning: Entries are dropped early, so follow-ups miss caches that still exist.
        runbook_url: file:///usr/share/doc/kvca/docs/install.md#memory
        summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of
          the memory limit of its block map or KV index'
      expr: |
        (kvca_block_map_bytes / kvca_block_map_max_bytes > 0.8 and on (job, instance) sum by (job, instance) (rate(kvca_block_map_evicted_total{reason="bound"}[30m])) > 0)
          or (kvca_index_bytes / kvca_index_max_bytes > 0.95)
      for: 15m
      labels:
        severity: warning
  - name: kvca-tenants
    rules:
    - alert: KVCASessionsOverloaded
      annotations:
        action: Add engines or CPU offloading. `kvca status` says why session admission
          does not prevent this, and whether a duration for --session-wait would help.
        meaning: The sessions in use need more KV cache than the fleet has, so each
          evicts the others. Throughput falls to half or less.
        runbook_url: file:///usr/share/doc/kvca/docs/too-many-agents.md
        summary: 'the engines of {{ $labels.model }} are thrashing: they keep recomputing
          the same sessions'
      expr: max by (job, model) (avg_over_time(kvca_sessions_overloaded[10m])) > 0.5
      for: 2m
      labels:
        severity: warning
    - alert: KVCALongWaits
      annotations:
        action: '`kvca status` shows each tenant''s share, and what limits each engine.
          Add engines or cache, give this tenant a higher priority or a reserve, or
          limit another one.'
        meaning: For ten minutes, some requests have been queued for longer than 10
          s, for an engine's capacity or by session admission.
        runbook_url: file:///usr/share/doc/kvca/docs/busy-fleet.md#why-requests-wait
        summary: requests of {{ $labels.tenant }} wait in the gateway for up to {{
          $value | humanizeDuration }}
      expr: max by (job, tenant) (max_over_time(kvca_tenant_longest_wait_seconds[2m]))
        > 10
      for: 10m
      labels:
        severity: warning
    - alert: KVCAWaitsBesideIdleEngine
      annotations:
        action: '`kvca status` shows what limits the backend, and whether its metrics
          are stale. Check its slots and cache_tokens, its group''s share, and the
          tenants'' reserved_percent.'
        meaning: The engine serves their model, and reports no request most of the
          time. More engines would not help.
        runbook_url: file:///usr/share/doc/kvca/docs/busy-fleet.md#why-requests-wait
        summary: '{{ $value | humanize }} requests wait in the gateway while {{ $labels.backend
          }} says that it is idle'
      expr: |
        sum by (job, backend) (kvca_backend_queued_requests) > 0
          and max by (job, backend) (kvca_backend_up) == 1
          and max by (job, backend) (avg_over_time(kvca_backend_engine_running_requests[2m]) + avg_over_time(kvca_backend_engine_waiting_requests[2m])) < 0.5
      for: 5m
      labels:
        severity: warning
    - alert: KVCAQueueShed
      annotations:
        action: kvca_queue_waiting shows which classes wait. Add backends, or limit
          the busiest tenant. A longer queue only adds latency.
        meaning: Demand has exceeded the fleet's capacity for longer than the queue
          can absorb. Requests of the lowest-priority class, and of the tenant with
          the most waiting, are rejected first.
        runbook_url: file:///usr/share/doc/kvca/docs/busy-fleet.md#the-queue
        summary: the queue rejects {{ $value | humanize }} requests per second ({{
          $labels.reason }})
      expr: sum by (job, reason) (rate(kvca_queue_shed_total{reason!="client_gone"}[5m]))
        > 0
      for: 2m
      labels:
        severity: warning
  - name: kvca-operation
    rules:
    - alert: KVCACertificateExpires
      annotations:
        action: Replace the certificate and key files. The node loads both within
          seconds, without a restart, and logs the fingerprint and expiry.
        meaning: The certificate has not been renewed, or the new one could not be
          read.
        runbook_url: file:///usr/share/doc/kvca/docs/security.md#replace-a-key-or-certificate
        summary: the certificate of {{ $labels.listener }} on {{ $labels.instance
          }} expires in {{ $value | humanizeDuration }}
      expr: kvca_tls_certificate_expiry_seconds - time() < 14 * 86400
      labels:
        severity: warning
    - alert: KVCACertificateExpiresSoon
      annotations:
        action: Replace the files now. kvca_tls_reload_total shows whether they were
          loaded.
        meaning: Clients will fail to connect once it expires.
        runbook_url: file:///usr/share/doc/kvca/docs/security.md#replace-a-key-or-certificate
        summary: the certificate of {{ $labels.listener }} on {{ $labels.instance
          }} expires in {{ $value | humanizeDuration }}
      expr: kvca_tls_certificate_expiry_seconds - time() < 2 * 86400
      labels:
        severity: critical
    - alert: KVCAReloadFailed
      annotations:
        action: '`kvca status` shows the file, and the log shows each error with its
          line. `kvca config check FILE` finds the same errors before you install
          a file.'
        meaning: The file is invalid or needs a restart, so the node keeps its previous
          settings, keys or certificate. A restart may fail.
        runbook_url: file:///usr/share/doc/kvca/docs/findings.md
        summary: '{{ $labels.instance }} has rejected a changed file'
      expr: kvca_findings{kind="refused_file"} > 0
      for: 1m
      labels:
        severity: warning
    - alert: KVCANodesDiffer
      annotations:
        action: '`kvca status` shows the node and what differs. `kvca config running`
          shows a node''s active settings.'
        meaning: A node has missed a change. How a request is served depends on its
          node, and a revoked key may still work.
        runbook_url: file:///usr/share/doc/kvca/docs/findings.md
        summary: the nodes are using different keys, tenants, settings or backends
      expr: max by (job) (kvca_findings{kind="nodes_differ"}) > 0
      for: 5m
      labels:
        severity: warning
    - alert: KVCADiscoveryFails
      annotations:
        action: 'The log has the error. Usual causes: a name that does not resolve,
          an API server that is unreachable or forbids listing EndpointSlices, or
          an invalid file.'
        meaning: The node does not notice added or removed backends. It keeps using
          the source's last list.
        runbook_url: file:///usr/share/doc/kvca/docs/troubleshoot.md#discovery
        summary: '{{ $labels.instance }} gets no response from the discovery source
          {{ $labels.source }}'
      expr: increase(kvca_discovery_errors_total[5m]) > 0
      for: 15m
      labels:
        severity: warning
    - alert: KVCANamesFail
      annotations:
        action: The log has one of the names and its error. Query that name at the
          name servers in the host's resolv.conf.
        meaning: DNS lookups fail, so the node uses the last good addresses of backends
          and peers. It can't find those that move, and after a restart it can't find
          any.
        runbook_url: file:///usr/share/doc/kvca/docs/engines.md#host-names
        summary: '{{ $labels.instance }} can''t resolve {{ $value }} DNS names'
      expr: kvca_dns_stale_names > 0
      for: 5m
      labels:
        severity: warning
    - alert: KVCATelemetryLost
      annotations:
        action: '`kvca status` shows the cause. Repair that, or lower the share of
          requests that are traced or logged.'
        meaning: The collector, the disk or the log's reader is unavailable or too
          slow. Requests are not affected.
        runbook_url: file:///usr/share/doc/kvca/docs/monitoring.md#when-a-log-fails
        summary: '{{ $labels.instance }} loses spans or log lines ({{ $labels.reason
          }})'
      expr: |
        increase(kvca_trace_spans_dropped_total{reason!="closed"}[15m]) > 0
          or increase(kvca_access_log_dropped_total{reason!="closed"}[15m]) > 0
          or increase(kvca_log_dropped_total[15m]) > 0
      for: 15m
      labels:
        severity: info
