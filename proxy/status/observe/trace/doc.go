// Package trace makes a span of each request and sends it to an OpenTelemetry collector by OTLP
// over HTTP. A span holds the request's model, outcome and routing decision, but no prompts,
// responses, keys or headers.
//
// # Context
//
// W3C Trace Context. A client's traceparent is the request's parent, and its sampled flag decides.
// If the client sent none, Config.Ratio of the requests begin a trace. The backend gets the
// gateway's own traceparent, sampled or not, so that an engine that traces makes the same decision.
// The client's tracestate and baggage pass as they came.
//
// # Attributes
//
// A request's span is named "OPERATION MODEL", or by its endpoint. It has gen_ai.*, http.*, url.*,
// error.type, and below kvca: request_id, tenant, phase, policy, reason, chain_blocks,
// matched_blocks, novel_blocks, block_unit, backend, owner, degraded, prefill_backend, split,
// index, fallback, predicted_cached_tokens, attempts, and in seconds queued and gateway.
//
// Its children, "attempt" and "prefill", are the parents of the engines' spans. They have
// kvca.backend, server.address, server.port, http.request.resend_count, http.response.status_code
// and error.type.
//
// # Variables
//
// These apply unless a flag says otherwise. An unsupported value, such as a protocol other than
// http/protobuf, is ignored with a warning.
//
//   - OTEL_EXPORTER_OTLP_[TRACES_] with ENDPOINT, HEADERS, TIMEOUT, COMPRESSION, PROTOCOL,
//     CERTIFICATE, CLIENT_CERTIFICATE or CLIENT_KEY
//   - OTEL_TRACES_SAMPLER and OTEL_TRACES_SAMPLER_ARG
//   - OTEL_SERVICE_NAME, OTEL_RESOURCE_ATTRIBUTES, OTEL_BSP_* and OTEL_SPAN_*_LIMIT
//   - OTEL_SDK_DISABLED=true and OTEL_TRACES_EXPORTER=none, which switch traces off
//
// # States and bounds
//
// A Tracer owns the SDK's one exporting goroutine and ends it in Close. Spans that have ended wait
// in a queue of OTEL_BSP_MAX_QUEUE_SIZE (2048); one that finds it full is dropped and counted, as
// are those that the collector does not accept. A span is owned by the goroutine of its request.
// Values are truncated to 256 bytes. Ending a span never waits for the collector. Without a
// collector there is no Tracer, and no cost.
package trace
