package trace

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestFailedExportNamesItsCauseButNotTheURL(t *testing.T) {
	const settingsFrame = "\x00\x00\x06\x04\x00\x00\x00\x00\x00\x00\x05\x00\x00\x40\x00" // with which a gRPC server greets
	for answer, want := range map[string]string{settingsFrame: "speaks gRPC", "": "EOF"} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
				io.WriteString(conn, answer)
				conn.Close()
			}
		}))
		defer server.Close()
		c, err := newClient(&Config{Endpoint: server.URL + "/?key=s3cret", Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		err = c.post(t.Context(), nil)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("got %v, want %q", err, want)
		}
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
