package trace

import (
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

func TestFailedExportReportsItsCauseButNotTheURL(t *testing.T) {
	// A gRPC server greets with this HTTP/2 SETTINGS frame.
	const settingsFrame = "\x00\x00\x06\x04\x00\x00\x00\x00\x00\x00\x05\x00\x00\x40\x00"
	for answer, want := range map[string]string{settingsFrame: "speaks gRPC", "": "EOF"} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
				io.WriteString(conn, answer)
				conn.Close()
			}
		}))
		defer server.Close()
		t.Setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "200") // too short for a retry
		if cause := causeOfLoss(t, server.URL+"/s3cret?key=s3cret"); !strings.Contains(cause, want) || strings.Contains(cause, "s3cret") {
			t.Errorf("got %q, want %q", cause, want)
		}
	}
}

// causeOfLoss sends one span, and returns why it was lost, or "".
func causeOfLoss(t *testing.T, endpoint string) string {
	t.Helper()
	tracer := begin(t, &collector{Server: &httptest.Server{URL: endpoint}}, nil)
	tracer.Start(request(), time.Now()).End(ended())
	if err := tracer.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	return tracer.RecentLoss().Cause
}

func TestOnlyTheStatusAndRejectedSpansOfAnAnswerCount(t *testing.T) {
	for name, c := range map[string]struct {
		status     int
		body, want string
	}{
		"a warning":      {http.StatusOK, "\x0a\x04\x12\x02hm", ""},
		"a broken body":  {http.StatusOK, "\x0a\x7f", ""},
		"a quoted key":   {http.StatusUnauthorized, "no such key: s3cret", "the collector returned 401 Unauthorized"},
		"a redirect":     {http.StatusTemporaryRedirect, "", "the collector returned 307 Temporary Redirect"},
		"a long absence": {http.StatusServiceUnavailable, "", "the collector returned 503 Service Unavailable"},
	} {
		var requests atomic.Int64
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			requests.Add(1)
			if r.URL.RequestURI() != "/v1/traces?key=s3cret" || r.UserAgent() != "kvca/1.2.3" {
				t.Errorf("%s asks for %s", r.UserAgent(), r.URL)
			}
			maps.Copy(w.Header(), http.Header{"Content-Type": {"application/x-protobuf"}, "Location": {"/elsewhere"}, "Retry-After": {"60"}})
			w.WriteHeader(c.status)
			io.WriteString(w, c.body)
		}))
		defer server.Close()
		if got := causeOfLoss(t, server.URL+"?key=s3cret"); got != c.want || requests.Load() != 1 {
			t.Errorf("%s: got %q after %d requests, want %q after one", name, got, requests.Load(), c.want)
		}
	}
}

func TestVariablesForOtherProgramsDoNotReachTheExporter(t *testing.T) {
	t.Setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", simtest.WriteFile(t, "pem", simtest.NewAuthority(t, "unused").PEM))
	t.Setenv("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json")
	if cause := causeOfLoss(t, newCollector(t).URL); cause != "" {
		t.Error(cause)
	}
}

func TestRefusedSpansAreARecentLoss(t *testing.T) {
	c := newCollector(t)
	c.status = http.StatusBadRequest
	tracer := begin(t, c, nil)
	tracer.Start(request(), time.Now()).End(ended())
	received(t, tracer, c)
	if got := tracer.RecentLoss(); got.Count != 1 || !strings.Contains(got.Cause, "400") {
		t.Errorf("status would show %+v", got)
	}
}
