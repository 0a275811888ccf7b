//go:build !race

package proxy

import (
	"bytes"
	"math"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
)

// uncountedWriter hides the cached tokens of answers, as vLLM does by default.
type uncountedWriter struct{ http.ResponseWriter }

func (w uncountedWriter) Write(b []byte) (int, error) {
	return w.ResponseWriter.Write(bytes.ReplaceAll(b, []byte(`"cached_tokens"`), []byte(`"hidden_tokens"`)))
}

func TestStatusHasHitRatesAndNotesOfDefaultEngines(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "three kinds", func(d *diagnosed) {
		d.addSimulated(backend.Config{ID: "default"}, engine.ServerConfig{}, func(e http.Handler) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) { e.ServeHTTP(uncountedWriter{w}, r) }
		})
		d.addSimulated(backend.Config{ID: "unmetered"}, engine.ServerConfig{}, func(e http.Handler) http.HandlerFunc {
			mux := http.NewServeMux()
			mux.Handle("/", e)
			mux.Handle("/metrics", http.NotFoundHandler())
			return mux.ServeHTTP
		})
		d.addHealthy("whole")
		d.hold(talk{sessions: 9, turns: 5, document: 8000, unstreamed: true})
		time.Sleep(35 * time.Second)
		s := d.status()
		for i, share := range []*float64{s.Backends[0].LastMinute.CachedShare, s.Usage.Models[0].CachedShare, s.Usage.Total.CachedShare} {
			if share == nil || math.Abs(*share-0.78) > 0.08 {
				d.Errorf("figure %d: want hits for four turns of five in %s", i, d.get("/cluster/status"))
			}
		}
		for i, want := range []string{"--enable-prompt-tokens-details", "no metrics", ""} {
			b := s.Backends[i]
			if notes := strings.Join(b.Notes, " "); !strings.Contains(notes, want) || (notes == "") != (want == "") || b.LoadUnknown != (b.ID == "unmetered") {
				d.Errorf("%s: notes %q, load unknown: %v", b.ID, notes, b.LoadUnknown)
			}
		}
		if n := strings.Count(d.get("/metrics"), "kvca_backend_engine_cache_hit_tokens_total{"); n != 2 {
			d.Errorf("%d engines have counters of hits, want 2", n)
		}
	})
}
