package trace

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	otel "go.opentelemetry.io/otel/trace"

	"kvca/proxy/observe"
)

// Tracer implements observe.Tracer.
type Tracer struct {
	provider *sdk.TracerProvider
	tracer   otel.Tracer
	queue    *queue
	exporter *exporter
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
	e := newExporter(otlptrace.NewUnstarted(client), cfg.Logger, metrics)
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
		queue: q, exporter: e, address: address,
	}, nil
}

// newResource returns the attributes common to all spans. Settings override variables, which override
// the defaults.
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
