package trace

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	otel "go.opentelemetry.io/otel/trace"

	"kvca/proxy/status/observe"
	"kvca/router/plan"
)

// Tracer implements observe.Tracer.
type Tracer struct {
	provider *sdk.TracerProvider
	tracer   otel.Tracer
	queue    *queue
	exporter *exporter
	files    *collectorFiles
	address  func(backend string) string
}

// scope is the instrumentation scope.
const scope = "kvca/proxy"

// New returns a Tracer, or nil if no collector is set. It does not contact the collector. Invalid
// settings are errors, but invalid OpenTelemetry variables are only warnings.
func New(cfg Config) (*Tracer, error) {
	client, err := newClient(&cfg)
	if err != nil {
		return nil, fmt.Errorf("traces: %w", err)
	}
	if client == nil {
		return nil, nil
	}
	metrics := newMetrics(cfg.Registerer)
	e := newExporter(client, cfg.Logger, metrics)
	q := newQueue(e, metrics)
	options := []sdk.TracerProviderOption{
		sdk.WithSpanProcessor(q), sdk.WithResource(newResource(&cfg)), sdk.WithRawSpanLimits(limits()),
	}
	if cfg.Ratio >= 0 {
		options = append(options, sdk.WithSampler(sdk.ParentBased(sdk.TraceIDRatioBased(cfg.Ratio))))
	}
	provider := sdk.NewTracerProvider(options...)
	address := cfg.Address
	if address == nil {
		address = func(string) string { return "" }
	}
	return &Tracer{
		provider: provider, tracer: provider.Tracer(scope, otel.WithInstrumentationVersion(cfg.Version)),
		queue: q, exporter: e, address: address, files: client.files,
	}, nil
}

// newResource returns the attributes common to all spans. Settings override variables, which
// override the defaults.
func newResource(cfg *Config) *resource.Resource {
	ours := []attribute.KeyValue{attribute.String("service.name", cmp.Or(cfg.Service, "kvca")), attribute.String("service.version", cfg.Version)}
	if cfg.Node != "" {
		ours = append(ours, attribute.String("service.instance.id", cfg.Node))
	}
	options := []resource.Option{resource.WithAttributes(ours...), resource.WithTelemetrySDK(), resource.WithFromEnv()}
	if cfg.Service != "" {
		options = append(options, resource.WithAttributes(ours[0]))
	}
	r, err := resource.New(context.Background(), options...)
	if err != nil {
		cfg.Logger.Warn("traces: OTEL_RESOURCE_ATTRIBUTES is partly invalid", "error", err)
	}
	return r
}

// maxValue bounds untrusted attribute values, in bytes.
const maxValue = 256

func limits() sdk.SpanLimits {
	l := sdk.NewSpanLimits() // reads the variables
	if l.AttributeValueLengthLimit < 0 {
		l.AttributeValueLengthLimit = maxValue
	}
	return l
}

// Start implements observe.Tracer.
func (t *Tracer) Start(r *http.Request, began time.Time) observe.Span {
	ctx := propagator.Extract(context.Background(), propagation.HeaderCarrier(r.Header))
	ctx, span := t.tracer.Start(ctx, "request", otel.WithSpanKind(otel.SpanKindServer), otel.WithTimestamp(began))
	if span.IsRecording() {
		span.SetAttributes(attribute.String("url.path", r.URL.Path), attribute.String("url.scheme", scheme(r)))
	}
	return &Span{t: t, ctx: ctx, span: span, began: began}
}

var propagator propagation.TraceContext

// Close exports the remaining spans until ctx ends, and waits for the exporter.
func (t *Tracer) Close(ctx context.Context) error {
	t.queue.closed.Store(true)
	// Cancel exports when ctx ends, but wait for the SDK's goroutine regardless.
	stop := context.AfterFunc(ctx, t.exporter.cancel)
	defer stop()
	if err := t.provider.Shutdown(context.WithoutCancel(ctx)); err != nil {
		return fmt.Errorf("close traces: %w", err)
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("close traces: the collector did not accept the remaining spans in time: %w", err)
	}
	return nil
}

// scheme is how the client came to this node; a load balancer in front may have had TLS.
func scheme(r *http.Request) string {
	if r.TLS != nil {
		return "https"
	}
	return "http"
}

// Span traces one request. Only the request's goroutine may use it.
type Span struct {
	t       *Tracer
	ctx     context.Context
	span    otel.Span
	began   time.Time
	attempt otel.Span // the one that runs, nil for none
	tried   int
}

// TraceID implements observe.Span.
func (s *Span) TraceID() string {
	if c := s.span.SpanContext(); c.IsSampled() {
		return c.TraceID().String()
	}
	return ""
}

// inject replaces the client's trace headers. It drops a tracestate that had no valid traceparent.
func inject(ctx context.Context, h http.Header) {
	delete(h, "Tracestate")
	propagator.Inject(ctx, propagation.HeaderCarrier(h))
}

// Attempt implements observe.Span.
func (s *Span) Attempt(backend string, h http.Header) {
	if !s.span.IsRecording() {
		inject(s.ctx, h)
		return
	}
	s.Attempted(0, "")
	if s.attempt = s.startChild("attempt", backend, h); s.tried > 0 {
		s.attempt.SetAttributes(attribute.Int("http.request.resend_count", s.tried))
	}
	s.tried++
}

// Attempted implements observe.Span.
func (s *Span) Attempted(status int, failure string) {
	if s.attempt != nil {
		endChild(s.attempt, status, failure)
		s.attempt = nil
	}
}

// Prefill implements observe.Span.
func (s *Span) Prefill(backend string, h http.Header) (end func(status int, failure string)) {
	if !s.span.IsRecording() {
		inject(s.ctx, h)
		return func(int, string) {}
	}
	span := s.startChild("prefill", backend, h)
	return func(status int, failure string) { endChild(span, status, failure) }
}

// startChild begins the span of a request to a backend, and puts its context into h.
func (s *Span) startChild(name, backend string, h http.Header) otel.Span {
	attributes := appendAddress([]attribute.KeyValue{attribute.String("kvca.backend", backend)}, s.t.address(backend))
	ctx, span := s.t.tracer.Start(s.ctx, name, otel.WithSpanKind(otel.SpanKindClient), otel.WithAttributes(attributes...))
	inject(ctx, h)
	return span
}

// endChild ends the span of a request to a backend.
func endChild(span otel.Span, status int, failure string) {
	if status != 0 {
		span.SetAttributes(attribute.Int("http.response.status_code", status))
	}
	if failure == "" && status >= 400 {
		failure = strconv.Itoa(status)
	}
	if failure != "" {
		span.SetAttributes(attribute.String("error.type", failure))
		span.SetStatus(codes.Error, "")
	}
	span.End()
}

// appendAddress adds where the backend is, where that is known.
func appendAddress(to []attribute.KeyValue, address string) []attribute.KeyValue {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		if address != "" {
			to = append(to, attribute.String("server.address", address))
		}
		return to
	}
	to = append(to, attribute.String("server.address", host))
	if n, err := strconv.Atoi(port); err == nil {
		to = append(to, attribute.Int("server.port", n))
	}
	return to
}

// End implements observe.Span.
func (s *Span) End(r *observe.Record) {
	if !s.span.IsRecording() {
		return
	}
	s.Attempted(0, "")
	s.span.SetName(spanName(r))
	s.span.SetAttributes(s.attributes(r)...)
	if failure := errorType(r); failure != "" {
		s.span.SetAttributes(attribute.String("error.type", failure))
		if r.Status >= http.StatusInternalServerError || r.Status < http.StatusBadRequest {
			s.span.SetStatus(codes.Error, "") // a 4xx is the client's error
		}
	}
	if r.FirstByte > 0 {
		s.span.AddEvent("first byte", otel.WithTimestamp(s.began.Add(r.FirstByte)))
	}
	s.span.End(otel.WithTimestamp(s.began.Add(r.Duration)))
}

// errorType returns the gateway's error code, or else an error status, or "".
func errorType(r *observe.Record) string {
	if r.Code != "" {
		return r.Code
	}
	if r.Status >= http.StatusBadRequest {
		return strconv.Itoa(r.Status)
	}
	return ""
}

// operations maps endpoints to the GenAI conventions' operation names.
var operations = map[string]string{
	"/v1/chat/completions": "chat",
	"/v1/responses":        "chat",
	"/v1/messages":         "chat",
	"/v1/completions":      "text_completion",
	"/v1/embeddings":       "embeddings",
}

func spanName(r *observe.Record) string {
	operation := operations[r.Endpoint]
	switch {
	case operation == "":
		return r.Method + " " + r.Endpoint
	case r.Model == "":
		return operation
	default:
		return operation + " " + r.Model
	}
}

func (s *Span) attributes(r *observe.Record) []attribute.KeyValue {
	a := make(attributes, 0, 40)
	a.text("http.request.method", r.Method)
	a.text("http.route", r.Endpoint)
	a.number("http.response.status_code", int64(r.Status))
	a.text("kvca.request_id", r.ID)
	a.text("kvca.tenant", r.Tenant)
	a.number("kvca.attempts", int64(r.Attempts))
	a.seconds("kvca.queued", r.Queued)
	a.seconds("kvca.gateway", r.Gateway)
	a.text("kvca.split", r.Split)
	a.genAI(r)
	if r.Decision != nil {
		a.decision(r.Decision)
		a = appendAddress(a, s.t.address(r.Decision.Backend))
	}
	return a
}

// attributes collects span attributes and skips unknown values.
type attributes []attribute.KeyValue

// genAI adds the GenAI attributes. The provider is the gateway, since the conventions have no names
// for engines.
func (a *attributes) genAI(r *observe.Record) {
	operation := operations[r.Endpoint]
	if operation == "" {
		return
	}
	a.text("gen_ai.operation.name", operation)
	a.text("gen_ai.provider.name", "kvca")
	a.text("gen_ai.request.model", cmp.Or(r.Alias, r.Model))
	if r.Status/100 == 2 {
		a.text("gen_ai.response.model", r.Model)
	}
	if r.Streamed {
		*a = append(*a, attribute.Bool("gen_ai.request.stream", true))
		a.seconds("gen_ai.response.time_to_first_chunk", r.FirstByte)
	}
	prompt, output := r.ReportedTokens() // the convention has no mark for an estimate
	a.known("gen_ai.usage.input_tokens", prompt)
	a.known("gen_ai.usage.output_tokens", output)
	a.known("gen_ai.usage.cache_read.input_tokens", r.CachedTokens)
}

func (a *attributes) decision(d *plan.Decision) {
	a.text("kvca.phase", d.Phase)
	a.text("kvca.policy", d.Policy)
	a.text("kvca.reason", string(d.Reason))
	a.number("kvca.chain_blocks", int64(d.ChainBlocks))
	a.number("kvca.matched_blocks", int64(d.MatchedBlocks))
	a.number("kvca.novel_blocks", int64(d.NovelBlocks))
	a.text("kvca.block_unit", d.BlockUnit)
	a.text("kvca.backend", d.Backend)
	a.text("kvca.prefill_backend", d.Prefill)
	a.text("kvca.owner", d.Owner)
	*a = append(*a, attribute.Bool("kvca.degraded", d.Degraded))
	a.text("kvca.index", d.Index)
	a.text("kvca.fallback", d.Fallback)
	if d.PredictedTokens > 0 {
		a.number("kvca.predicted_cached_tokens", int64(d.PredictedTokens))
	}
}

func (a *attributes) text(key, v string) {
	if v != "" {
		*a = append(*a, attribute.String(key, v))
	}
}

func (a *attributes) number(key string, v int64) { *a = append(*a, attribute.Int64(key, v)) }

func (a *attributes) known(key string, v int64) {
	if v >= 0 {
		a.number(key, v)
	}
}

func (a *attributes) seconds(key string, d time.Duration) {
	if d > 0 {
		*a = append(*a, attribute.Float64(key, d.Seconds()))
	}
}
