package node

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"kvca/bench/engine"
	"kvca/bench/simtest/longtest"
)

func TestBlocksGoWhenTheEventSocketStaysClosed(t *testing.T) {
	longtest.SkipIfShort(t)
	sim := engine.NewServer(engine.ServerConfig{Speedup: 100, Events: engine.Events{Endpoint: "tcp://127.0.0.1:0", Bind: true, Replay: "tcp://127.0.0.1:0"}})
	if err := sim.OpenEvents(); err != nil {
		t.Fatal(err)
	}
	sim.Start(t.Context())
	defer sim.Close()
	sim.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/v1/completions", strings.NewReader(`{"prompt":"`+strings.Repeat("word", 100)+`"}`)))
	server := httptest.NewServer(sim)
	defer server.Close()
	r := run(t, map[string][]string{"backend": {"e=" + server.URL}, "events": {"e=auto"}})
	awaitIndex := func(status string, hasBlocks bool) {
		t.Helper()
		var page struct {
			Status string
			Count  int `json:"block_count"`
			Blocks []any
		}
		for end := time.Now().Add(20 * time.Second); page.Status != status || page.Count > 0 != hasBlocks || len(page.Blocks) != page.Count; time.Sleep(100 * time.Millisecond) {
			resp, err := server.Client().Get("http://" + r.listeners.byFlag("admin").Addr().String() + "/internal/kv-index")
			if err != nil {
				t.Fatal(err)
			}
			if err := errors.Join(json.NewDecoder(resp.Body).Decode(&page), resp.Body.Close()); err != nil || time.Now().After(end) {
				t.Fatalf("the index is %+v (%v), want %s", page, err, status)
			}
		}
	}
	awaitIndex("live", true)
	sim.Close()
	awaitIndex("lost", false)
}
