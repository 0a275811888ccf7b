package trace

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strconv"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	sdk "go.opentelemetry.io/otel/sdk/trace"

	"kvca/internal/collect"
	"kvca/internal/logbuffer"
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
		e.metrics.losses.Add(int64(lost), err)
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
	losses               logbuffer.Losses // of full and failed
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := collect.With(reg)
	dropped := f.CounterVec("kvca_trace_spans_dropped_total",
		"Spans that were lost: full (the collector is slower than requests), export (it did not accept them), closed (after shutdown).", "reason")
	return &metrics{
		sent:   f.Counter("kvca_trace_spans_sent_total", "Spans that the collector accepted: one for each request, and one for each of its attempts."),
		full:   dropped.WithLabelValues("full"),
		failed: dropped.WithLabelValues("export"),
		closed: dropped.WithLabelValues("closed"),
	}
}

// queue counts the spans that don't fit the SDK's batch processor, which would drop them silently.
type queue struct {
	sdk.SpanProcessor
	bound   int64
	waiting *atomic.Int64 // accepted and not yet exported or lost
	closed  atomic.Bool
	metrics *metrics
}

// errTooSlow is the cause of spans that found the queue full.
var errTooSlow = errors.New("the collector is too slow, or does not respond")

func newQueue(e *exporter, m *metrics) *queue {
	bound := sdk.DefaultMaxQueueSize
	if n, err := strconv.Atoi(os.Getenv("OTEL_BSP_MAX_QUEUE_SIZE")); err == nil && n > 0 {
		bound = n
	}
	return &queue{
		SpanProcessor: sdk.NewBatchSpanProcessor(e, sdk.WithMaxQueueSize(bound)),
		bound:         int64(bound), waiting: &e.waiting, metrics: m,
	}
}

// OnEnd implements sdk.SpanProcessor.
func (q *queue) OnEnd(s sdk.ReadOnlySpan) {
	if q.closed.Load() {
		q.metrics.closed.Inc()
		return
	}
	if q.waiting.Add(1) > q.bound {
		q.waiting.Add(-1)
		q.metrics.full.Inc()
		q.metrics.losses.Add(1, errTooSlow)
		return
	}
	q.SpanProcessor.OnEnd(s)
}

// Shutdown implements sdk.SpanProcessor.
func (q *queue) Shutdown(ctx context.Context) error {
	q.closed.Store(true)
	return q.SpanProcessor.Shutdown(ctx)
}

// RecentLoss returns the spans that were lost in the last minutes.
func (t *Tracer) RecentLoss() logbuffer.Loss { return t.exporter.metrics.losses.Recent() }
