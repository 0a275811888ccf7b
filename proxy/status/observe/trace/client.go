package trace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/go-logr/logr"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	collectorpb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/protobuf/proto"
)

const (
	// firstPause is about how long the first retry waits.
	firstPause = 500 * time.Millisecond
	// maxAnswer bounds what is read of the collector's response, in bytes.
	maxAnswer = 64 << 10
)

// client is OpenTelemetry's exporter, which encodes and retries, and also the transport beneath it.
// The SDK calls it one batch at a time.
//
// As the transport it adds the URL's query and the current files, which the exporter does not
// support. It also writes the message for each failure. The exporter's own errors quote the URL and
// the collector's response, which may hold a key, and don't report the number of rejected spans.
type client struct {
	sdk.SpanExporter
	url     *url.URL
	timeout time.Duration // of one export, all tries included
	files   *collectorFiles
	failure error // of the latest try
}

// start makes the exporter. The options override all that it reads from the variables.
func (c *client) start(e *environment) (err error) {
	// Otherwise the SDK would print the variables' errors again, bypassing Config.Logger.
	otel.SetLogger(logr.Discard())
	c.SpanExporter, err = otlptracehttp.New(context.Background(),
		otlptracehttp.WithEndpointURL(c.url.String()), otlptracehttp.WithHeaders(e.headers), otlptracehttp.WithTLSClientConfig(nil),
		otlptracehttp.WithEncoding(otlptracehttp.EncodingProtobuf), otlptracehttp.WithCompression(e.compression),
		otlptracehttp.WithRetry(otlptracehttp.RetryConfig{Enabled: true, InitialInterval: firstPause, MaxInterval: c.timeout, MaxElapsedTime: c.timeout}),
		// Redirects could leak a key in the headers.
		otlptracehttp.WithHTTPClient(&http.Client{Transport: c, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}),
	)
	return err
}

// ExportSpans implements sdk.SpanExporter.
func (c *client) ExportSpans(ctx context.Context, spans []sdk.ReadOnlySpan) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	c.failure = nil
	err := c.SpanExporter.ExportSpans(ctx, spans)
	return cmp.Or(c.failure, err)
}

// Shutdown implements sdk.SpanExporter.
func (c *client) Shutdown(ctx context.Context) error {
	c.files.transport().CloseIdleConnections()
	return c.SpanExporter.Shutdown(ctx)
}

// RoundTrip implements http.RoundTripper. The exporter gets the response without its body.
func (c *client) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.URL.RawQuery = c.url.RawQuery
	c.files.addHeaders(r.Header)
	resp, err := c.files.transport().RoundTrip(r)
	if err != nil {
		c.failure = explainFailure(err)
		return nil, err
	}
	defer resp.Body.Close()
	c.failure = failureOf(resp)
	return &http.Response{StatusCode: resp.StatusCode, Header: resp.Header, Body: http.NoBody}, nil
}

// explainFailure returns why a request got no response. A port for gRPC responds to HTTP/1.1 with a
// frame of HTTP/2.
func explainFailure(err error) error {
	if strings.Contains(err.Error(), `malformed HTTP response "\x00\x00`) { // net/http has no type for this error.
		return errors.New("the collector speaks gRPC on this port: want its port for OTLP over HTTP, usually 4318")
	}
	return err
}

// failureOf returns nil if the collector has accepted all spans, even with a warning or a body that
// can't be read.
func failureOf(resp *http.Response) error {
	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("the collector returned %s", resp.Status)
	}
	var answer collectorpb.ExportTraceServiceResponse
	if proto.Unmarshal(body, &answer) != nil || answer.GetPartialSuccess().GetRejectedSpans() <= 0 {
		return nil
	}
	return &rejectedError{answer.PartialSuccess.RejectedSpans, answer.PartialSuccess.ErrorMessage}
}

// rejectedError reports that the collector rejected some of the spans.
type rejectedError struct {
	spans   int64
	message string
}

func (e *rejectedError) Error() string {
	return fmt.Sprintf("the collector rejected %d spans: %.*s", e.spans, maxValue, e.message)
}
