// Package trace makes a span of each request and sends it to an OpenTelemetry
// collector by OTLP over HTTP. A span holds the request's model, outcome and routing
// decision, but no prompts, answers, keys or headers.
//
// # Context
//
// W3C Trace Context. A client's traceparent is the request's parent, and its sampled
// flag decides; where it sent none, Config.Ratio of the requests begin a trace. The
// backend is sent a traceparent of ours, sampled or not, so that an engine that traces
// decides alike; the client's tracestate and baggage pass as they came.
//
// docs/monitoring.md lists the spans' attributes and the OpenTelemetry variables.
//
// # States and bounds
//
// A Tracer owns the SDK's one exporting goroutine and ends it in Close. Spans that have ended wait in a
// queue of OTEL_BSP_MAX_QUEUE_SIZE (2048); one that finds it full is dropped and
// counted, as are those that the collector does not take. A span is owned by the
// goroutine of its request. Values are cut at 256 bytes. Ending a span never waits
// for the collector. Without a collector there is no Tracer, and nothing to pay.
package trace
