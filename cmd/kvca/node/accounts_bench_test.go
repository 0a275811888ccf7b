//go:build unix

package node

import (
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvca/cmd/kvca/node/config"
)

const benchTenants, benchModels = 5000, 10

// BenchmarkManyTenants sends a streaming request from each of 5,000 tenants with limits to each of
// ten models. It fails if a status, or a scrape that is compressed as for Prometheus, then takes
// 0.3 s of CPU.
func BenchmarkManyTenants(b *testing.B) {
	n := startWithManyTenants(b)
	for i := range benchTenants * benchModels {
		body := fmt.Sprintf(`{"model":"model-%d","stream":true,"messages":[]}`, i%benchModels)
		r := httptest.NewRequest(http.MethodPost, "/v1/chat/completions", strings.NewReader(body))
		r.Header.Set("Authorization", fmt.Sprint("Bearer key-of-team-", i/benchModels))
		answer := httptest.NewRecorder()
		if n.proxy.ServeHTTP(answer, r); answer.Code != http.StatusOK {
			b.Fatalf("got %d %s", answer.Code, answer.Body)
		}
	}
	series := strings.Count(getAdmin(n, "/metrics").Body.String(), "\nkvca_tenant_")
	for name, path := range map[string]string{"scrape": "/metrics", "status": "/cluster/status"} {
		b.Run(name, func(b *testing.B) {
			r := httptest.NewRequest(http.MethodGet, path, nil)
			r.Header.Set("Accept", "application/openmetrics-text;version=1.0.0")
			r.Header.Set("Accept-Encoding", "gzip")
			before := cpuTime(b)
			for b.Loop() {
				n.health.ServeHTTP(httptest.NewRecorder(), r)
			}
			each := (cpuTime(b) - before) / time.Duration(b.N)
			b.ReportMetric(each.Seconds(), "cpu-s/op")
			b.ReportMetric(float64(series), "tenant-series")
			if each >= 300*time.Millisecond {
				b.Errorf("it takes %v of CPU, want under 0.3 s", each)
			}
		})
	}
}

func startWithManyTenants(b *testing.B) *Node {
	engine := httptest.NewServer(http.HandlerFunc(serveTenModels))
	b.Cleanup(engine.Close)
	keys := []string{"tenants:"}
	for i := range benchTenants {
		hash := sha256.Sum256(fmt.Append(nil, "key-of-team-", i))
		keys = append(keys, fmt.Sprintf(`- {name: team-%d, keys: ["sha256:%x"], limits: {concurrent: 8}}`, i, hash))
	}
	keysFile := filepath.Join(b.TempDir(), "keys.yaml")
	if err := os.WriteFile(keysFile, []byte(strings.Join(keys, "\n")), 0o600); err != nil {
		b.Fatal(err)
	}
	s, err := config.Load(config.Sources{Flags: map[string][]string{
		"listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"}, "gossip": {"127.0.0.1:0"}, "link": {"127.0.0.1:0"},
		"backend": {engine.URL}, "keys-file": {keysFile},
	}})
	if err != nil {
		b.Fatal(err)
	}
	n, err := New(s, slog.New(slog.DiscardHandler))
	if err != nil {
		b.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- n.Run(b.Context()) }()
	b.Cleanup(func() { <-ended })
	for end := time.Now().Add(waitLimit); getAdmin(n, "/readyz").Code != http.StatusOK; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			b.Fatal("the node does not become ready")
		}
	}
	return n
}

func serveTenModels(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodPost {
		w.Header().Set("Content-Type", "text/event-stream")
		io.WriteString(w, `data: {"choices":[{"delta":{"content":"x"}}],"usage":{"prompt_tokens":700,"completion_tokens":2}}`+"\n\ndata: [DONE]\n\n")
		return
	}
	var cards []string
	for i := range benchModels {
		cards = append(cards, fmt.Sprintf(`{"id":"model-%d"}`, i))
	}
	fmt.Fprintf(w, `{"data":[%s]}`, strings.Join(cards, ","))
}

func cpuTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
