# Envoy with KVCA as its endpoint picker: see docs/endpoint-picker.md.
static_resources:
  listeners:
    - name: clients
      address: {socket_address: {address: 127.0.0.1, port_value: 10000}}
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: clients
                use_remote_address: true
                # A non-streaming response is silent until it is complete.
                stream_idle_timeout: 3600s
                route_config:
                  virtual_hosts:
                    - name: all
                      domains: ["*"]
                      routes:
                        - match: {prefix: /}
                          route: {cluster: engines, timeout: 0s}
                http_filters:
                  - name: envoy.filters.http.ext_proc
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.ext_proc.v3.ExternalProcessor
                      # A timeout in grpc_service would disconnect long responses.
                      grpc_service: {envoy_grpc: {cluster_name: pickers}}
                      # Longer than --queue-wait.
                      message_timeout: 3600s
                      # With true, requests pass unchecked while no picker responds, to an address of the client's choice.
                      failure_mode_allow: false
                      processing_mode:
                        request_header_mode: SEND
                        request_body_mode: FULL_DUPLEX_STREAMED
                        request_trailer_mode: SEND
                        response_header_mode: SEND
                        response_body_mode: FULL_DUPLEX_STREAMED
                        response_trailer_mode: SEND
                  - name: envoy.filters.http.router
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
  clusters:
    - name: engines
      type: ORIGINAL_DST
      lb_policy: CLUSTER_PROVIDED
      original_dst_lb_config: {use_http_header: true, http_header_name: x-gateway-destination-endpoint}
      circuit_breakers: &limits
        thresholds: [{max_connections: 40000, max_pending_requests: 40000, max_requests: 40000, max_retries: 40000}]
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
          explicit_http_config: {http_protocol_options: {}}
          # vLLM and SGLang close idle connections after 5 s.
          common_http_protocol_options: {idle_timeout: 4s}
    - name: pickers
      circuit_breakers: *limits
      health_checks:
        - {grpc_health_check: {}, interval: 1s, no_traffic_interval: 1s, timeout: 5s, unhealthy_threshold: 1, healthy_threshold: 1}
      common_lb_config: {healthy_panic_threshold: {value: 0}}
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
          explicit_http_config: {http2_protocol_options: {}}
          # Covers the time between a picker's end and its next health check.
          retry_policy:
            retry_on: connect-failure,refused-stream
            num_retries: 3
            host_selection_retry_max_attempts: 5
            retry_host_predicate:
              - name: envoy.retry_host_predicates.previous_hosts
                typed_config:
                  "@type": type.googleapis.com/envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate
      load_assignment:
        cluster_name: pickers
        endpoints:
          - lb_endpoints:
              - endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: 9002}}}
              - endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: 9012}}}
              - endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: 9022}}}
