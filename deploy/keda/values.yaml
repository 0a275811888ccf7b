# The chart's values for scaledobject.yaml: requests for llama wait while its first engine starts.
discovery:
  services:
    - service: vllm-engines
      port: 8000
      models: [llama]
config:
  max_active: 32
  queue_wait: 5m
monitoring:
  enabled: true
