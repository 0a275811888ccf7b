package trace

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"kvca/internal/collect"
	"kvca/internal/logbuffer"
	"kvca/internal/timing"
)

// This file sends finished spans to an OpenTelemetry collector by OTLP over HTTP, and counts those that are lost.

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
		"Spans that were lost: full (the collector is slower than requests), export (it did not take them), closed (after the end).", "reason")
	return &metrics{
		sent:   f.Counter("kvca_trace_spans_sent_total", "Spans that the collector took, a request's and one for each of its attempts."),
		full:   dropped.WithLabelValues("full"),
		failed: dropped.WithLabelValues("export"),
		closed: dropped.WithLabelValues("closed"),
	}
}

// client implements otlptrace.Client over HTTP. The package comment says why it is not otlptracehttp.
type client struct {
	url     string
	header  http.Header
	gzip    bool
	timeout time.Duration // of one export, all tries included
	files   *collectorFiles
}

// Bounds on one export.
const (
	firstPause = 500 * time.Millisecond // doubles with each try
	maxAnswer  = 64 << 10
)

// Start implements otlptrace.Client.
func (c *client) Start(context.Context) error { return nil }

// Stop implements otlptrace.Client.
func (c *client) Stop(context.Context) error {
	c.files.client().CloseIdleConnections()
	return nil
}

// UploadTraces implements otlptrace.Client. It retries temporary failures within the timeout.
func (c *client) UploadTraces(ctx context.Context, spans []*tracepb.ResourceSpans) error {
	body, err := c.encode(spans)
	if err != nil {
		return fmt.Errorf("encode spans: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	for pause := firstPause; ; pause *= 2 {
		err := c.post(ctx, body)
		var later *retryableError
		if !errors.As(err, &later) {
			return err
		}
		wait := cmp.Or(later.after, pause/2+rand.N(pause/2))
		if end, _ := ctx.Deadline(); time.Until(end) < wait || !timing.Sleep(ctx, wait) {
			return later.err
		}
	}
}

// encode makes the body. TracesData has the encoding of the service's request.
func (c *client) encode(spans []*tracepb.ResourceSpans) ([]byte, error) {
	body, err := proto.Marshal(&tracepb.TracesData{ResourceSpans: spans})
	if err != nil || !c.gzip {
		return body, err
	}
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	w.Write(body) // a Buffer never fails
	err = w.Close()
	return b.Bytes(), err
}

// retryableError is a temporary failure. after is the collector's Retry-After, or 0.
type retryableError struct {
	err   error
	after time.Duration
}

func (e *retryableError) Error() string { return e.err.Error() }

// rejectedError reports that the collector rejected some of the spans.
type rejectedError struct {
	spans   int64
	message string
}

func (e *rejectedError) Error() string {
	return fmt.Sprintf("the collector refused %d spans: %s", e.spans, e.message)
}

func (c *client) post(ctx context.Context, body []byte) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, c.url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	r.Header = c.header.Clone()
	c.files.addHeaders(r.Header)
	resp, err := c.files.client().Do(r)
	if err != nil {
		return &retryableError{err: explainFailure(err)}
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	switch {
	case resp.StatusCode/100 == 2 && err == nil:
		return partialFailure(answer)
	case resp.StatusCode/100 == 2:
		return nil // accepted; only the details are lost
	}
	fault := fmt.Errorf("the collector answered %s", resp.Status)
	switch resp.StatusCode {
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		after, _ := strconv.Atoi(resp.Header.Get("Retry-After"))
		return &retryableError{fault, time.Duration(min(max(after, 0), 3600)) * time.Second}
	}
	return fault
}

// errGRPCPort is for a collector that answers HTTP/1.1 with a frame of HTTP/2, as its port for gRPC does.
var errGRPCPort = errors.New("the collector speaks gRPC on this port: want its port for OTLP over HTTP, usually 4318")

// explainFailure returns why a request got no answer. It leaves out the URL, whose query may hold a key.
func explainFailure(err error) error {
	if strings.Contains(err.Error(), `malformed HTTP response "\x00\x00`) { // net/http has no type for it
		return errGRPCPort
	}
	if failed, ok := errors.AsType[*url.Error](err); ok {
		return failed.Err
	}
	return err
}

// partialFailure decodes partial_success (field 1) of an export response.
func partialFailure(answer []byte) error {
	partial, _ := protowire.ConsumeBytes(field(answer, 1, protowire.BytesType))
	n, _ := protowire.ConsumeVarint(field(partial, 1, protowire.VarintType))
	if n == 0 {
		return nil // all were taken, perhaps with a warning
	}
	message, _ := protowire.ConsumeString(field(partial, 2, protowire.BytesType))
	return &rejectedError{int64(min(n, 1<<31)), message[:min(len(message), maxValue)]}
}

// field returns the encoded value of the first field of that number and type, or nil.
func field(b []byte, number protowire.Number, kind protowire.Type) []byte {
	for {
		got, t, size := protowire.ConsumeField(b)
		if size < 0 {
			return nil
		}
		if got == number && t == kind {
			return b[protowire.SizeTag(number):size]
		}
		b = b[size:]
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
var errTooSlow = errors.New("the collector is too slow, or does not answer")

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
