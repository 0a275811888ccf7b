package trace

import (
	"context"
	"net"
	"net/http"
	"strconv"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	otel "go.opentelemetry.io/otel/trace"

	"kvca/proxy/observe"
)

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
			s.span.SetStatus(codes.Error, "") // a 4xx is the client's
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
