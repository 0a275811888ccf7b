# Each alert fires on what it is for and on nothing else; a healthy cluster has none.
#   promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - name: a healthy cluster of three has no alert
    interval: 1m
    input_series:
      - { series: 'up{job="kvca",instance="a"}', values: '1+0x120' }
      - { series: 'up{job="kvca",instance="b"}', values: '1+0x120' }
      - { series: 'kvca_build_info{job="kvca",instance="a"}', values: '1+0x120' }
      - { series: 'kvca_build_info{job="kvca",instance="b"}', values: '1+0x120' }
      - { series: 'kvca_cluster_members{job="kvca",instance="a",state="alive"}', values: '2+0x120' }
      - { series: 'kvca_cluster_members{job="kvca",instance="b",state="alive"}', values: '2+0x120' }
      - { series: 'kvca_cluster_ready{job="kvca",instance="a"}', values: '1+0x120' }
      - { series: 'kvca_link_up{job="kvca",instance="a",peer="b"}', values: '1+0x120' }
      - { series: 'kvca_cluster_peer_dirty{job="kvca",instance="a",peer="b"}', values: '0+0x120' }
      - { series: 'kvca_cluster_divergence_locations{job="kvca",instance="a",peer="b"}', values: '2000+0x120' }
      - { series: 'kvca_block_map_locations{job="kvca",instance="a"}', values: '1000000+0x120' }
      - { series: 'kvca_block_map_bytes{job="kvca",instance="a"}', values: '87+0x120' }
      - { series: 'kvca_block_map_max_bytes{job="kvca",instance="a"}', values: '100+0x120' }
      - { series: 'kvca_block_map_evicted_total{job="kvca",instance="a",reason="bound"}', values: '7+0x120' }
      - { series: 'kvca_requests_total{job="kvca",instance="a",model="m",code="200"}', values: '0+6000x120' }
      - { series: 'kvca_requests_total{job="kvca",instance="a",model="m",code="503"}', values: '0+6x120' }
      - { series: 'kvca_decisions_total{job="kvca",instance="a",policy="cost",reason="hit"}', values: '0+6000x120' }
      - { series: 'kvca_decisions_degraded_total{job="kvca",instance="a"}', values: '0+60x120' }
      - { series: 'kvca_predicted_cached_tokens_total{job="kvca",instance="a"}', values: '0+60000x120' }
      - { series: 'kvca_reported_cached_tokens_total{job="kvca",instance="a"}', values: '0+57000x120' }
      - { series: 'kvca_usage_prompt_tokens_total{job="kvca",instance="a",model="m"}', values: '0+100000x120' }
      - { series: 'kvca_backend_up{job="kvca",instance="a",backend="g1"}', values: '1+0x120' }
      - { series: 'kvca_backend_up{job="kvca",instance="b",backend="g1"}', values: '1+0x120' }
      - { series: 'kvca_backend_up{job="kvca",instance="a",backend="drained"}', values: '0+0x120' }
      - { series: 'kvca_backend_standing{job="kvca",instance="a",backend="drained",standing="draining"}', values: '1+0x120' }
      - { series: 'kvca_backend_health_differs{job="kvca",instance="a",backend="g1"}', values: '0+0x120' }
      - { series: 'kvca_backend_breaker_opens_total{job="kvca",instance="a",backend="g1",reason="broken"}', values: '1+0x120' }
      - { series: 'kvca_retries_denied_total{job="kvca",instance="a"}', values: '0+0x120' }
      - { series: 'kvca_broken_responses_total{job="kvca",instance="a"}', values: '0+6x120' }
      - { series: 'kvca_panics_total{job="kvca",instance="a"}', values: '0+0x120' }
      - { series: 'kvca_gateway_seconds_bucket{job="kvca",instance="a",le="0.001"}', values: '0+6000x120' }
      - { series: 'kvca_gateway_seconds_bucket{job="kvca",instance="a",le="+Inf"}', values: '0+6000x120' }
      - { series: 'kvca_index_fallback_total{job="kvca",instance="a",reason="deadline"}', values: '0+60x120' }
      - { series: 'kvca_index_fallback_total{job="kvca",instance="a",reason="unsupported_endpoint"}', values: '0+9000x120' }
      - { series: 'kvca_index_tokens_total{job="kvca",instance="a",source="engine"}', values: '0+5000x120' }
      - { series: 'kvca_events_live{job="kvca",instance="a",backend="g1",rank="0"}', values: '0+0x120' }
      - { series: 'kvca_events_live{job="kvca",instance="b",backend="g1",rank="0"}', values: '1+0x120' }
      - { series: 'kvca_index_bytes{job="kvca",instance="a"}', values: '10+0x120' }
      - { series: 'kvca_index_max_bytes{job="kvca",instance="a"}', values: '100+0x120' }
      - { series: 'kvca_queue_shed_total{job="kvca",instance="a",reason="full"}', values: '3+0x120' }
      - { series: 'kvca_tls_certificate_expiry_seconds{job="kvca",instance="a",listener="client"}', values: '5000000+0x120' }
      - { series: 'kvca_config_reload_total{job="kvca",instance="a",result="ok"}', values: '0+1x120' }
      - { series: 'kvca_config_reload_total{job="kvca",instance="a",result="error"}', values: '1+0x120' }
      - { series: 'kvca_tls_reload_total{job="kvca",instance="a",result="failed"}', values: '0+0x120' }
      - { series: 'kvca_trace_spans_dropped_total{job="kvca",instance="a",reason="full"}', values: '0+0x120' }
      - { series: 'kvca_access_log_dropped_total{job="kvca",instance="a",reason="closed"}', values: '0+1x120' }
      - { series: 'kvca_cluster_name_conflicts_total{job="kvca",instance="a"}', values: '0+0x120' }
      - { series: 'kvca_discovery_errors_total{job="kvca",instance="a",source="dns://x"}', values: '4+0x120' }
      - { series: 'kvca_dns_stale_names{job="kvca",instance="a"}', values: '0+0x120' }
    promql_expr_test:
      - { expr: 'count by (alertname) (ALERTS)', eval_time: 100m, exp_samples: [] }

  - name: a pod that is not ready fires its own alert, unless another node uses it
    interval: 1m
    input_series:
      - { series: 'kvca_backend_up{job="kvca",instance="a",backend="crashed"}', values: '0+0x10' }
      - { series: 'kvca_backend_standing{job="kvca",instance="a",backend="crashed",standing="pod_not_ready"}', values: '1+0x10' }
      - { series: 'kvca_backend_up{job="kvca",instance="a",backend="back"}', values: '0+0x10' }
      - { series: 'kvca_backend_standing{job="kvca",instance="a",backend="back",standing="pod_not_ready"}', values: '1+0x10' }
      - { series: 'kvca_backend_up{job="kvca",instance="b",backend="back"}', values: '1+0x10' }
    promql_expr_test:
      - expr: 'count by (alertname, backend) (ALERTS{alertstate="firing",backend!=""})'
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="KVCAPodNotReady",backend="crashed"}', value: 1 }]

  - name: nodes that do not see each other, in halves of the same size
    interval: 1m
    input_series:
      - { series: 'kvca_cluster_members{job="kvca",instance="a",state="alive"}', values: '2+0x20' }
      - { series: 'kvca_cluster_members{job="kvca",instance="b",state="alive"}', values: '2+0x20' }
      - { series: 'kvca_cluster_members{job="kvca",instance="c",state="alive"}', values: '2+0x20' }
      - { series: 'kvca_cluster_members{job="kvca",instance="d",state="alive"}', values: '2+0x20' }
      - { series: 'kvca_link_up{job="kvca",instance="a",peer="c"}', values: '0+0x20' }
      - { series: 'kvca_cluster_ready{job="kvca",instance="a"}', values: '0+0x20' }
      - { series: 'kvca_cluster_peer_dirty{job="kvca",instance="a",peer="c"}', values: '1+0x20' }
      - { series: 'kvca_cluster_name_conflicts_total{job="kvca",instance="a"}', values: '0+1x20' }
      - { series: 'kvca_decisions_total{job="kvca",instance="a",policy="cost",reason="hit"}', values: '0+6000x20' }
      - { series: 'kvca_decisions_degraded_total{job="kvca",instance="a"}', values: '0+600x20' }
      - { series: 'kvca_cluster_divergence_locations{job="kvca",instance="a",peer="c"}', values: '80000+0x20' }
      - { series: 'kvca_cluster_divergence_locations{job="kvca",instance="a",peer="b"}', values: '10+0x20' }
      - { series: 'kvca_block_map_locations{job="kvca",instance="a"}', values: '1000000+0x20' }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="KVCASplitBrain"}', value: 1 }
          - { labels: '{alertname="KVCALinkDown"}', value: 1 }
          - { labels: '{alertname="KVCANotReady"}', value: 1 }
          - { labels: '{alertname="KVCAPeerDirty"}', value: 1 }
          - { labels: '{alertname="KVCANameConflict"}', value: 1 }
          - { labels: '{alertname="KVCADegraded"}', value: 1 }
          - { labels: '{alertname="KVCADivergence"}', value: 1 }
      - expr: 'ALERTS{alertname="KVCASplitBrain",alertstate="firing"}'
        eval_time: 1m
        exp_samples: []

  - name: a node that is kept out by two others
    interval: 1m
    input_series:
      - { series: 'kvca_cluster_members{job="kvca",instance="a",state="alive"}', values: '2+0x10' }
      - { series: 'kvca_cluster_members{job="kvca",instance="b",state="alive"}', values: '2+0x10' }
      - { series: 'kvca_cluster_members{job="kvca",instance="c",state="alive"}', values: '1+0x10' }
      - { series: 'kvca_cluster_members{job="other",instance="z",state="alive"}', values: '1+0x10' }
    promql_expr_test:
      - expr: 'count by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="KVCASplitBrain",job="kvca"}', value: 1 }]

  - name: a node that is gone
    interval: 1m
    input_series:
      - { series: 'up{job="kvca",instance="a"}', values: '1+0x10' }
      - { series: 'up{job="kvca",instance="b"}', values: '0+0x10' }
      - { series: 'up{job="another",instance="x"}', values: '0+0x10' }
      - { series: 'kvca_build_info{job="kvca",instance="a"}', values: '1+0x10' }
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="KVCANodeDown",instance="b"}', value: 1 }]

  - name: all nodes gone, as targets that don't answer and as targets that are no more
    interval: 1m
    input_series:
      - { series: 'up{job="kvca",instance="a"}', values: '1+0x5 0+0x60' }
      - { series: 'up{job="kvca",instance="b"}', values: '1+0x5 0+0x60' }
      - { series: 'kvca_build_info{job="kvca",instance="a"}', values: '1+0x5 stale' }
      - { series: 'kvca_build_info{job="kvca",instance="b"}', values: '1+0x5 stale' }
      - { series: 'up{job="pods",instance="c"}', values: '1+0x5 stale' }
      - { series: 'kvca_build_info{job="pods",instance="c"}', values: '1+0x5 stale' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 5m, exp_samples: [] }
      - expr: 'count by (alertname, job, severity) (ALERTS{alertstate="firing"})'
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="KVCANodeDown",job="kvca",severity="warning"}', value: 2 }
          - { labels: '{alertname="KVCAAllNodesDown",job="kvca",severity="critical"}', value: 1 }
          - { labels: '{alertname="KVCAAllNodesDown",job="pods",severity="critical"}', value: 1 }

  - name: a refused file and nodes that differ are reported for as long as they last
    interval: 1m
    input_series:
      - { series: 'kvca_findings{job="kvca",instance="a",kind="refused_file"}', values: '0x5 1x120 0x10' }
      - { series: 'kvca_findings{job="kvca",instance="a",kind="nodes_differ"}', values: '0x5 1x120 0x10' }
      - { series: 'kvca_findings{job="kvca",instance="b",kind="nodes_differ"}', values: '0x5 1x120 0x10' }
    promql_expr_test:
      - { expr: 'ALERTS', eval_time: 5m, exp_samples: [] }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 120m
        exp_samples: [{ labels: '{alertname="KVCAReloadFailed"}', value: 1 }, { labels: '{alertname="KVCANodesDiffer"}', value: 1 }]
      - { expr: 'ALERTS', eval_time: 130m, exp_samples: [] }

  - name: one team keeps waiting, and another waits once
    interval: 1m
    input_series:
      - { series: 'kvca_tenant_longest_wait_seconds{job="kvca",instance="a",tenant="chat"}', values: '25+0x20' }
      - { series: 'kvca_tenant_longest_wait_seconds{job="kvca",instance="a",tenant="lab"}', values: '1x12 25x2 1x6' }
    promql_expr_test:
      - expr: 'count by (alertname, tenant) (ALERTS{alertstate="firing"})'
        eval_time: 16m
        exp_samples: [{ labels: '{alertname="KVCALongWaits",tenant="chat"}', value: 1 }]

  - name: requests wait beside an idle engine
    interval: 1m
    input_series:
      - { series: 'kvca_backend_queued_requests{job="kvca",instance="a",backend="idle"}', values: '9+0x10' }
      - { series: 'kvca_backend_up{job="kvca",instance="a",backend="idle"}', values: '1+0x10' }
      - { series: 'kvca_backend_engine_running_requests{job="kvca",instance="a",backend="idle"}', values: '0+0x10' }
      - { series: 'kvca_backend_engine_waiting_requests{job="kvca",instance="a",backend="idle"}', values: '0+0x10' }
      - { series: 'kvca_backend_queued_requests{job="kvca",instance="a",backend="busy"}', values: '9+0x10' }
      - { series: 'kvca_backend_up{job="kvca",instance="a",backend="busy"}', values: '1+0x10' }
      - { series: 'kvca_backend_engine_running_requests{job="kvca",instance="a",backend="busy"}', values: '3+0x10' }
      - { series: 'kvca_backend_engine_waiting_requests{job="kvca",instance="a",backend="busy"}', values: '0+0x10' }
      - { series: 'kvca_backend_queued_requests{job="kvca",instance="a",backend="unwanted"}', values: '0+0x10' }
      - { series: 'kvca_backend_up{job="kvca",instance="a",backend="unwanted"}', values: '1+0x10' }
      - { series: 'kvca_backend_engine_running_requests{job="kvca",instance="a",backend="unwanted"}', values: '0+0x10' }
      - { series: 'kvca_backend_engine_waiting_requests{job="kvca",instance="a",backend="unwanted"}', values: '0+0x10' }
      - { series: 'kvca_backend_queued_requests{job="kvca",instance="a",backend="down"}', values: '9+0x10' }
      - { series: 'kvca_backend_up{job="kvca",instance="a",backend="down"}', values: '0+0x10' }
      - { series: 'kvca_backend_engine_running_requests{job="kvca",instance="a",backend="down"}', values: '0+0x10' }
      - { series: 'kvca_backend_engine_waiting_requests{job="kvca",instance="a",backend="down"}', values: '0+0x10' }
    promql_expr_test:
      - expr: 'count by (backend) (ALERTS{alertname="KVCAWaitsBesideIdleEngine",alertstate="firing"})'
        eval_time: 8m
        exp_samples: [{ labels: '{backend="idle"}', value: 1 }]

  - name: name servers that fail
    interval: 1m
    input_series:
      - { series: 'kvca_dns_stale_names{job="kvca",instance="a"}', values: '0+0x5 2+0x20' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 8m, exp_samples: [] }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{ labels: '{alertname="KVCANamesFail"}', value: 1 }]

  - name: engines that fail
    interval: 1m
    input_series:
      - { series: 'kvca_backend_up{job="kvca",instance="a",backend="g1"}', values: '0+0x20' }
      - { series: 'kvca_backend_up{job="kvca",instance="b",backend="g1"}', values: '0+0x20' }
      - { series: 'kvca_backend_up{job="kvca",instance="b",backend="g2"}', values: '1+0x20' }
      - { series: 'kvca_backend_health_differs{job="kvca",instance="a",backend="g2"}', values: '1+0x20' }
      - { series: 'kvca_backend_breaker_opens_total{job="kvca",instance="a",backend="g1",reason="broken"}', values: '0+1x20' }
      - { series: 'kvca_backend_avoided_total{job="kvca",instance="a",backend="g2",reason="client_failures"}', values: '0+1x20' }
      - { series: 'kvca_backend_avoided_total{job="kvca",instance="a",backend="g1",reason="queue_full"}', values: '0+1x20' }
      - { series: 'kvca_backend_lost_state{job="kvca",instance="a",backend="g2",kind="weights"}', values: '1+0x20' }
      - { series: 'kvca_backend_lost_state{job="kvca",instance="a",backend="g2",kind="adapters"}', values: '0+0x20' }
      - { series: 'kvca_requests_total{job="kvca",instance="a",model="m",code="200"}', values: '0+900x20' }
      - { series: 'kvca_requests_total{job="kvca",instance="a",model="m",code="503"}', values: '0+100x20' }
      - { series: 'kvca_retries_denied_total{job="kvca",instance="a"}', values: '0+10x20' }
      - { series: 'kvca_broken_responses_total{job="kvca",instance="a"}', values: '0+10x20' }
      - { series: 'kvca_panics_total{job="kvca",instance="a"}', values: '0+1x20' }
      - { series: 'kvca_gateway_seconds_bucket{job="kvca",instance="a",le="0.04"}', values: '0+100x20' }
      - { series: 'kvca_gateway_seconds_bucket{job="kvca",instance="a",le="0.08"}', values: '0+1000x20' }
      - { series: 'kvca_gateway_seconds_bucket{job="kvca",instance="a",le="+Inf"}', values: '0+1000x20' }
    promql_expr_test:
      - expr: 'count by (alertname, backend, model) (ALERTS{alertstate="firing"})'
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="KVCABackendDown",backend="g1"}', value: 1 }
          - { labels: '{alertname="KVCAAllBackendsDown"}', value: 1 }
          - { labels: '{alertname="KVCABackendViewsDiffer",backend="g2"}', value: 1 }
          - { labels: '{alertname="KVCABreakerOpens",backend="g1"}', value: 1 }
          - { labels: '{alertname="KVCABackendFailsClient",backend="g2"}', value: 1 }
          - { labels: '{alertname="KVCABackendLostState",backend="g2"}', value: 1 }
          - { labels: '{alertname="KVCAErrors"}', value: 1 }
          - { labels: '{alertname="KVCANoBackendOfModel",model="m"}', value: 1 }
          - { labels: '{alertname="KVCARetriesDenied"}', value: 1 }
          - { labels: '{alertname="KVCABrokenResponses"}', value: 1 }
          - { labels: '{alertname="KVCAPanics"}', value: 1 }
          - { labels: '{alertname="KVCAGatewaySlow"}', value: 1 }

  - name: knowledge that is wrong, missing or too much
    interval: 1m
    input_series:
      - { series: 'kvca_predicted_cached_tokens_total{job="kvca",instance="a"}', values: '0+60000x120' }
      - { series: 'kvca_reported_cached_tokens_total{job="kvca",instance="a"}', values: '0+30000x120' }
      - { series: 'kvca_usage_prompt_tokens_total{job="kvca",instance="a",model="m"}', values: '0+100000x120' }
      - { series: 'kvca_index_fallback_total{job="kvca",instance="a",reason="deadline"}', values: '0+3000x120' }
      - { series: 'kvca_index_tokens_total{job="kvca",instance="a",source="engine"}', values: '0+5000x120' }
      - { series: 'kvca_events_live{job="kvca",instance="a",backend="g1",rank="0"}', values: '0+0x120' }
      - { series: 'kvca_block_map_bytes{job="kvca",instance="a"}', values: '99+0x120' }
      - { series: 'kvca_block_map_max_bytes{job="kvca",instance="a"}', values: '100+0x120' }
      - { series: 'kvca_block_map_evicted_total{job="kvca",instance="a",reason="bound"}', values: '0+9x120' }
      - { series: 'kvca_index_bytes{job="kvca",instance="b"}', values: '98+0x120' }
      - { series: 'kvca_index_max_bytes{job="kvca",instance="b"}', values: '100+0x120' }
    promql_expr_test:
      - expr: 'count by (alertname, backend) (ALERTS{alertstate="firing"})'
        eval_time: 100m
        exp_samples:
          - { labels: '{alertname="KVCAPredictionDrift"}', value: 1 }
          - { labels: '{alertname="KVCAIndexFallback"}', value: 1 }
          - { labels: '{alertname="KVCAEventsSilent",backend="g1"}', value: 1 }
          - { labels: '{alertname="KVCAMemoryNearBound"}', value: 2 }

  - name: one node misses a rollback, and another change reaches all within five minutes
    interval: 1m
    input_series:
      - { series: 'kvca_group_share_ratio{job="kvca",instance="a",model="m",group="next"}', values: '0.1x5 0x30' }
      - { series: 'kvca_group_share_ratio{job="kvca",instance="b",model="m",group="next"}', values: '0.1x36' }
      - { series: 'kvca_group_share_ratio{job="kvca",instance="a",model="m",group="spread"}', values: '0.1x24 0.5x11' }
      - { series: 'kvca_group_share_ratio{job="kvca",instance="b",model="m",group="spread"}', values: '0.1x29 0.5x6' }
    promql_expr_test:
      - expr: 'count by (alertname, group) (ALERTS{alertstate="firing"})'
        eval_time: 29m
        exp_samples:
          - { labels: '{alertname="KVCAGroupSharesDiffer",group="next"}', value: 1 }

  - name: a queue that sheds, files that are refused, a certificate that ends, telemetry that is lost
    interval: 1m
    input_series:
      - { series: 'kvca_queue_shed_total{job="kvca",instance="a",reason="full"}', values: '0+30x40' }
      - { series: 'kvca_tls_certificate_expiry_seconds{job="kvca",instance="a",listener="client"}', values: '100000+0x40' }
      - { series: 'kvca_tls_certificate_expiry_seconds{job="kvca",instance="a",listener="admin"}', values: '1000000+0x40' }
      - { series: 'kvca_discovery_errors_total{job="kvca",instance="a",source="dns://x"}', values: '0+1x40' }
      - { series: 'kvca_queue_shed_total{job="kvca",instance="a",reason="client_gone"}', values: '0+30x40' }
      - { series: 'kvca_sessions_overloaded{job="kvca",instance="a",model="m"}', values: '0x10 1x30' }
      - { series: 'kvca_sessions_overloaded{job="kvca",instance="b",model="blip"}', values: '0x30 1x2 0x7' }
      - { series: 'kvca_findings{job="kvca",instance="a",kind="slow_engine"}', values: '0x10 1x30' }
      - { series: 'kvca_findings{job="kvca",instance="a",kind="changing_prompt"}', values: '0x30 1x2 0x7' }
      - { series: 'kvca_findings{job="kvca",instance="a",kind="thrashing"}', values: '0x10 1x30' }
      - { series: 'kvca_trace_spans_dropped_total{job="kvca",instance="a",reason="export"}', values: '0+50x40' }
      - { series: 'kvca_access_log_dropped_total{job="kvca",instance="b",reason="full"}', values: '0+50x40' }
    promql_expr_test:
      - expr: 'count by (alertname, listener) (ALERTS{alertstate="firing"})'
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="KVCAQueueShed"}', value: 1 }
          - { labels: '{alertname="KVCASessionsOverloaded"}', value: 1 }
          - { labels: '{alertname="KVCAFinding"}', value: 1 }
          - { labels: '{alertname="KVCACertificateExpires",listener="client"}', value: 1 }
          - { labels: '{alertname="KVCACertificateExpires",listener="admin"}', value: 1 }
          - { labels: '{alertname="KVCACertificateExpiresSoon",listener="client"}', value: 1 }
          - { labels: '{alertname="KVCATelemetryLost"}', value: 2 }
          - { labels: '{alertname="KVCADiscoveryFails"}', value: 1 }
