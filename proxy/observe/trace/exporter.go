package trace

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"

	"kvca/state/collect"

	"github.com/prometheus/client_golang/prometheus"
	sdk "go.opentelemetry.io/otel/sdk/trace"
)

// exporter counts exported and lost spans. The SDK calls it one batch at a time.
type exporter struct {
	sdk.SpanExporter
	log     *slog.Logger
	metrics *metrics
	waiting atomic.Int64
	life    context.Context
	cancel  func() // aborts running exports
	failing bool
}

func newExporter(to sdk.SpanExporter, log *slog.Logger, m *metrics) *exporter {
	life, cancel := context.WithCancel(context.Background())
	return &exporter{SpanExporter: to, log: log, metrics: m, life: life, cancel: cancel}
}

// ExportSpans implements sdk.SpanExporter. It logs only the first failure and the recovery, and
// returns no error, which the SDK would merely print.
func (e *exporter) ExportSpans(ctx context.Context, spans []sdk.ReadOnlySpan) error {
	ctx, cancel := context.WithCancel(ctx)
	defer context.AfterFunc(e.life, cancel)()
	defer cancel()
	err := e.SpanExporter.ExportSpans(ctx, spans)
	e.waiting.Add(-int64(len(spans)))
	if err != nil {
		lost := float64(len(spans))
		var some *rejectedError
		if errors.As(err, &some) {
			lost = min(lost, float64(some.spans))
			e.metrics.sent.Add(float64(len(spans)) - lost)
		}
		e.metrics.failed.Add(lost)
		if !e.failing {
			e.failing = true
			e.log.Error("traces can't be sent: spans are lost", "error", err)
		}
		return nil
	}
	e.metrics.sent.Add(float64(len(spans)))
	if e.failing {
		e.failing = false
		e.log.Info("trace export has recovered")
	}
	return nil
}

// Shutdown implements sdk.SpanExporter.
func (e *exporter) Shutdown(ctx context.Context) error {
	e.cancel()
	return e.SpanExporter.Shutdown(ctx)
}

type metrics struct {
	sent                 prometheus.Counter
	full, failed, closed prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := collect.With(reg)
	dropped := f.CounterVec("kvca_trace_spans_dropped_total",
		"Spans that were lost: full (the collector is slower than requests), export (it did not take them), closed (after the end).", "reason")
	return &metrics{
		sent:   f.Counter("kvca_trace_spans_sent_total", "Spans that the collector took, a request's and one for each of its attempts."),
		full:   dropped.WithLabelValues("full"),
		failed: dropped.WithLabelValues("export"),
		closed: dropped.WithLabelValues("closed"),
	}
}
