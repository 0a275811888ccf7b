package trace

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"time"

	"kvca/proxy/timing"

	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// client implements otlptrace.Client over HTTP. The package comment says why it is not otlptracehttp.
type client struct {
	url     string
	header  http.Header
	gzip    bool
	timeout time.Duration // of one export, all tries included
	http    *http.Client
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
	c.http.CloseIdleConnections()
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
	resp, err := c.http.Do(r)
	if err != nil {
		return &retryableError{err: err}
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
