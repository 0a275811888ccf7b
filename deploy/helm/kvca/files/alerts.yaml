# Made of deploy/prometheus/alerts.yaml by make deploy-update.
groups:
- name: kvca-requests
  rules:
  - alert: KVCANodeDown
    annotations:
      action: Look at the node's log and its supervisor; `curl http://{{ $labels.instance
        }}/healthz`. The load balancer must have taken it out (/readyz).
      meaning: The node is gone or its admin port can't be reached. The others own
        its backends by now, and requests at them go on.
      summary: '{{ $labels.instance }} can''t be scraped'
    expr: up == 0 and on (job) group by (job) (last_over_time(kvca_build_info[1d]))
    for: 2m
    labels:
      severity: warning
  - alert: KVCAAllNodesDown
    annotations:
      action: 'Ask a node for /readyz at --listen. Look at what they share: the last
        rollout, configuration, network, the host. Where the job was shut down for
        good, silence this alert: it ends after a day.'
      meaning: 'Clients most likely get no answer at all: every node is gone, or none
        lets Prometheus in. No other alert on them can fire meanwhile.'
      summary: no node of {{ $labels.job }} can be scraped
    expr: group by (job) (last_over_time(kvca_build_info[1d])) unless on (job) group
      by (job) (kvca_build_info)
    for: 1m
    labels:
      severity: critical
  - alert: KVCAErrors
    annotations:
      action: '`code` in the access log says who failed: backend_* and stream_broken
        are the engines (their logs), no_backend is a fleet that is down, gateway_busy
        is too little memory for bodies or too few connections.'
      meaning: More than one request in fifty is answered with 5xx, after all attempts.
      summary: '{{ $value | humanizePercentage }} of requests fail'
    expr: |
      sum by (job) (rate(kvca_requests_total{code=~"5.."}[5m]))
        / sum by (job) (rate(kvca_requests_total[5m])) > 0.02
    for: 5m
    labels:
      severity: critical
  - alert: KVCANoBackendOfModel
    annotations:
      action: '`kvca status`: is a backend of the model healthy? Start or undrain
        one. Where all are healthy and KVCAQueueShed fires too, the fleet is too small.'
      meaning: No backend of the model can take requests, or there is no room to wait
        for one.
      summary: '{{ $value | humanizePercentage }} of requests for {{ $labels.model
        }} get 503'
    expr: |
      sum by (job, model) (rate(kvca_requests_total{code="503",model!=""}[5m]))
        / sum by (job, model) (rate(kvca_requests_total{model!=""}[5m])) > 0.05
    for: 2m
    labels:
      severity: critical
  - alert: KVCAAllBackendsDown
    annotations:
      action: If other nodes see them healthy, it is this node's network; else look
        at the engines. `kvca status` names the state of each.
      meaning: Every backend is starting, unhealthy, broken or draining, as this node
        sees it. One is tried anyway.
      summary: '{{ $labels.instance }} may choose no backend'
    expr: max by (job, instance) (kvca_backend_up) == 0
    for: 1m
    labels:
      severity: critical
  - alert: KVCABackendDown
    annotations:
      action: Look at the engine's log and `curl BACKEND/health`. It is used again
        within 5 s of being healthy. If it is gone for good, remove it.
      meaning: Its health checks fail or its breaker is open. Its requests go elsewhere
        and pay their prefill again.
      summary: backend {{ $labels.backend }} is down for every node
    expr: |
      max by (job, backend) (kvca_backend_up) == 0
        unless max by (job, backend) (kvca_backend_standing{standing="draining"}) == 1
    for: 2m
    labels:
      severity: warning
  - alert: KVCABackendViewsDiffer
    annotations:
      action: '`kvca status` on each node shows who sees what; look for the route
        or firewall between those nodes and the backend.'
      meaning: Some nodes reach the backend and some do not, so its load is uneven.
      summary: nodes disagree on the health of {{ $labels.backend }}
    expr: max by (job, backend) (kvca_backend_health_differs) > 0
    for: 5m
    labels:
      severity: warning
  - alert: KVCABreakerOpens
    annotations:
      action: The label reason of kvca_backend_breaker_opens_total says how it fails;
        then the engine's log. Drain it if it does not stop.
      meaning: 'The backend answers health checks and fails requests: out of memory,
        a broken worker, too short a keep-alive.'
      summary: the breaker of {{ $labels.backend }} opened {{ $value | humanize }}
        times in 10 minutes
    expr: sum by (job, backend) (increase(kvca_backend_breaker_opens_total[10m]))
      > 3
    labels:
      severity: warning
  - alert: KVCARetriesDenied
    annotations:
      action: 'Find what refuses: KVCABackendDown, KVCABreakerOpens, 429 of engines.
        It is a full fleet more often than a broken one: add backends or limits.'
      meaning: More than a fifth of the traffic fails at its first backend, so clients
        see errors that a second try might have spared them.
      summary: '{{ $value | humanize }} requests were not tried elsewhere: the budget
        of retries is spent'
    expr: sum by (job) (increase(kvca_retries_denied_total[5m])) > 0
    for: 5m
    labels:
      severity: warning
  - alert: KVCABrokenResponses
    annotations:
      action: Engines that are killed (out of memory) or restarted without a drain;
        a proxy between that limits the time of a response.
      meaning: Engines end streams before they are complete; clients see an error
        event and a cut connection.
      summary: '{{ $value | humanizePercentage }} of answers break off'
    expr: |
      sum by (job) (rate(kvca_broken_responses_total[10m]))
        / sum by (job) (rate(kvca_requests_total[10m])) > 0.005
    for: 5m
    labels:
      severity: warning
  - alert: KVCAPanics
    annotations:
      action: 'The log has `request panicked` with its stack: please report it. Go
        back to the version before if it repeats.'
      meaning: A request was answered with internal_error; the others went on.
      summary: '{{ $labels.instance }} met a fault of its own'
    expr: sum by (job, instance) (increase(kvca_panics_total[1h])) > 0
    labels:
      severity: critical
  - alert: KVCAGatewaySlow
    annotations:
      action: 'Compare kvca_decision_seconds, kvca_index_tokens_seconds and kvca_cluster_owner_call_seconds:
        the one that grew says which. Else give it CPU.'
      meaning: 'Naming, tokenizing, deciding and connecting take long: the node has
        too little CPU, or waits for tokens or for owners.'
      summary: one request in a hundred spends {{ $value | humanizeDuration }} in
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
      action: 'kvca_cluster_members of each node shows the halves. kvca_cluster_refused_total
        grows: another secret, hash key, block size or name (its log: `node refused`).
        Else the gossip port, TCP and UDP, or --join. It heals by itself once they
        reach each other.'
      meaning: 'A node sees fewer live members than there are: the network is parted,
        or a node is kept out. It serves alone and is ready, and counts its own load
        only.'
      summary: nodes of {{ $labels.job }} do not see the same cluster
    expr: |
      max by (job) (kvca_cluster_members{state="alive"}) != min by (job) (kvca_cluster_members{state="alive"})
        or min by (job) (kvca_cluster_members{state="alive"}) < count by (job) (kvca_cluster_members{state="alive"})
    for: 2m
    labels:
      severity: critical
  - alert: KVCANotReady
    annotations:
      action: 'Its links: kvca_link_up, and `kvca status`, column LINK. Is --link
        reachable between nodes?'
      meaning: The node still lacks the block map of its peers, so /readyz is 503.
      summary: '{{ $labels.instance }} does not know what its peers know'
    expr: kvca_cluster_ready == 0
    for: 2m
    labels:
      severity: warning
  - alert: KVCALinkDown
    annotations:
      action: 'The --link port (TCP) between the two, certificates and secrets: kvca_link_handshake_failures_total
        and the log say which.'
      meaning: 'They see each other by gossip and can''t talk: reservations between
        them are degraded and block maps drift apart.'
      summary: '{{ $labels.instance }} has no link with {{ $labels.peer }}'
    expr: kvca_link_up == 0
    for: 5m
    labels:
      severity: warning
  - alert: KVCADegraded
    annotations:
      action: 'kvca_cluster_degraded_total by reason: `timeout` and `hung` are a node
        without CPU or a slow network (--owner-budget), `down` is a link.'
      meaning: Owners are down, hang or answer too late, so nodes may send to one
        idle backend at once. Nothing fails, balance suffers.
      summary: '{{ $value | humanizePercentage }} of decisions are made without the
        owner'
    expr: |
      sum by (job) (rate(kvca_decisions_degraded_total[5m]))
        / sum by (job) (rate(kvca_decisions_total[5m])) > 0.05
    for: 5m
    labels:
      severity: warning
  - alert: KVCADivergence
    annotations:
      action: 'kvca_cluster_delta_overflows_total, kvca_cluster_frames_dropped_total
        and kvca_link_dropped_frames_total say where: a link too slow for the news,
        or a node without CPU.'
      meaning: Comparison again and again finds that news were lost on the way, so
        the two nodes decide differently.
      summary: '{{ $labels.instance }} lacked {{ $value | humanize }} locations that
        {{ $labels.peer }} had'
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
      action: 'Is the link up (kvca_link_up), does kvca_cluster_comparisons_total
        grow? A peer that hangs: restart it.'
      meaning: A comparison should have mended that within seconds and has not.
      summary: '{{ $labels.peer }} lacks what {{ $labels.instance }} could not tell
        it'
    expr: kvca_cluster_peer_dirty == 1
    for: 5m
    labels:
      severity: warning
  - alert: KVCANameConflict
    annotations:
      action: The log names both addresses; give one of them its own --node-name.
      meaning: The second one is kept out by its peers and serves alone.
      summary: two live nodes have one name
    expr: sum by (job) (increase(kvca_cluster_name_conflicts_total[10m])) > 0
    labels:
      severity: critical
- name: kvca-routing
  rules:
  - alert: KVCAPredictionDrift
    annotations:
      action: 'Predicted above: is cache_tokens of the backends right, --ttl too long,
        does other traffic bypass the gateway? Below: --ttl is too short, or --max-index-bytes
        too small. Events (--events) end the guessing.'
      meaning: 'What the gateway believes of caches is wrong: engines evict sooner
        than it thinks (predicted above reported), or keep longer.'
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
      action: kvca_index_fallback_total by reason, and the table of reasons in docs/kv-index.md.
      meaning: 'The index is not asked: no tokens in time, no source, or its predictions
        do not come true.'
      summary: '{{ $value | humanizePercentage }} of requests that the precise index
        should decide are left to the block map'
    expr: |
      sum by (job) (rate(kvca_index_fallback_total{reason!~"unsupported_endpoint|private_key"}[10m]))
        / (sum by (job) (rate(kvca_index_fallback_total[10m])) + sum by (job) (rate(kvca_index_tokens_total[10m]))) > 0.2
    for: 15m
    labels:
      severity: warning
  - alert: KVCAEventsSilent
    annotations:
      action: '`kvca status`, last column of the sources, says what is wrong: the
        event socket, its port, the engine''s --kv-events-config.'
      meaning: The engine's KV cache events do not come, so the precise index counts
        it as empty while others of its model are heard.
      summary: nobody knows what {{ $labels.backend }} holds
    expr: max by (job, backend, rank) (kvca_events_live) == 0
    for: 5m
    labels:
      severity: warning
  - alert: KVCAMemoryNearBound
    annotations:
      action: Raise --max-index-bytes (the block map) or --max-kv-index-bytes (the
        precise index) on all nodes; see docs/sizing.md.
      meaning: What was learned is forgotten before its time, so follow-ups miss caches
        that are still there.
      summary: '{{ $labels.instance }} has {{ $value | humanizePercentage }} of the
        memory for what it knows in use'
    expr: |
      (kvca_block_map_bytes / kvca_block_map_max_bytes > 0.95 and on (job, instance) sum by (job, instance) (rate(kvca_block_map_evicted_total{reason="bound"}[30m])) > 0)
        or (kvca_index_bytes / kvca_index_max_bytes > 0.95)
    for: 15m
    labels:
      severity: warning
- name: kvca-tenants
  rules:
  - alert: KVCAQueueShed
    annotations:
      action: kvca_queue_waiting by class says who waits. Add backends, or limit the
        tenant that floods; a longer queue only makes all wait longer.
      meaning: More comes than the fleet serves, for longer than the queue can bridge.
        The worst class and the longest queue of a tenant are shed first.
      summary: '{{ $value | humanize }} requests a second are turned away from the
        queue ({{ $labels.reason }})'
    expr: sum by (job, reason) (rate(kvca_queue_shed_total{reason!="client_gone"}[5m]))
      > 0
    for: 2m
    labels:
      severity: warning
- name: kvca-operation
  rules:
  - alert: KVCACertificateExpires
    annotations:
      action: 'Put the new certificate and key in place: they are read within seconds,
        all or nothing, without a restart. The log names fingerprint and expiry.'
      meaning: Whoever renews it has not, or the new one could not be read.
      summary: the certificate of {{ $labels.listener }} on {{ $labels.instance }}
        ends in {{ $value | humanizeDuration }}
    expr: kvca_tls_certificate_expiry_seconds - time() < 14 * 86400
    labels:
      severity: warning
  - alert: KVCACertificateExpiresSoon
    annotations:
      action: Replace the files now; kvca_tls_reload_total says whether they were
        taken.
      meaning: After that clients refuse to connect.
      summary: the certificate of {{ $labels.listener }} on {{ $labels.instance }}
        ends in {{ $value | humanizeDuration }}
    expr: kvca_tls_certificate_expiry_seconds - time() < 2 * 86400
    labels:
      severity: critical
  - alert: KVCAReloadFailed
    annotations:
      action: The log has every fault with its line; `kvca config check FILE` says
        the same before the file is put in place.
      meaning: A changed file has a fault, so the node goes on with what it had; a
        restart would fail.
      summary: '{{ $labels.instance }} refused new settings'
    expr: |
      increase(kvca_config_reload_total{result!="ok"}[15m]) > 0
        or increase(kvca_tls_reload_total{result!="ok"}[15m]) > 0
        or increase(kvca_keys_reload_total{result!="ok"}[15m]) > 0
    labels:
      severity: warning
  - alert: KVCADiscoveryFails
    annotations:
      action: 'The log names the error: a name that does not resolve, an API server
        that can''t be reached or forbids to list EndpointSlices, a file with a fault.'
      meaning: Backends that come and go are not noticed; those that the source named
        last stay in use.
      summary: '{{ $labels.instance }} gets no answer of {{ $labels.source }}'
    expr: increase(kvca_discovery_errors_total[5m]) > 0
    for: 15m
    labels:
      severity: warning
  - alert: KVCANamesFail
    annotations:
      action: The log names one of them with the error; ask the name servers of the
        host's resolv.conf for it.
      meaning: Name servers fail. Backends and peers are reached at their last good
        addresses; those that move can't be found, nor can a node that restarts find
        anybody.
      summary: '{{ $labels.instance }} can''t look up {{ $value }} names'
    expr: kvca_dns_stale_names > 0
    for: 5m
    labels:
      severity: warning
  - alert: KVCATelemetryLost
    annotations:
      action: Look at the collector or the disk; a smaller ratio makes less of both.
      meaning: The collector or the disk is away or too slow. Requests do not notice.
      summary: '{{ $labels.instance }} loses spans or lines of the access log ({{
        $labels.reason }})'
    expr: |
      increase(kvca_trace_spans_dropped_total{reason!="closed"}[15m]) > 0
        or increase(kvca_access_log_dropped_total{reason!="closed"}[15m]) > 0
    for: 15m
    labels:
      severity: info
