package proxy

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/proxy/backend"
	"kvca/proxy/status/clusterstatus"
	"kvca/proxy/status/finding"
)

// diagnosed is a fleet whose node logs its findings, and whose status is read every two seconds.
type diagnosed struct {
	*virtualFleet
	admin   http.Handler
	ctx     context.Context
	clients sync.WaitGroup
	seeds   atomic.Int64
}

func inDiagnosedFleet(t *testing.T, name string, test func(*diagnosed), options ...rigOption) {
	inVirtualFleet(t, name, func(f *virtualFleet) {
		f.must(f.proxy.RegisterState(f.registry, f.blocks, f.ledger))
		ctx, cancel := context.WithCancel(f.Context())
		d := &diagnosed{virtualFleet: f, ctx: ctx, admin: NewAdmin(AdminConfig{Proxy: f.proxy, Map: f.blocks, Ledger: f.ledger, Gatherer: f.registry})}
		d.clients.Go(func() { f.proxy.Diagnose(ctx, f.blocks, nil) })
		defer d.clients.Wait()
		defer cancel()
		test(d)
	}, options...)
}

func (d *diagnosed) get(path string) string {
	w := httptest.NewRecorder()
	d.admin.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w.Body.String()
}

func (d *diagnosed) status() (s clusterstatus.Status) {
	d.must(json.Unmarshal([]byte(d.get("/cluster/status")), &s))
	return s
}

// wantOnly waits a minute at most for one finding with these words, in status, the metric and the log.
func (d *diagnosed) wantOnly(kind, where string, words ...string) {
	d.Helper()
	var found []finding.Finding
	for end := time.Now().Add(time.Minute); len(found) == 0 && time.Now().Before(end); time.Sleep(2 * time.Second) {
		found = d.status().Findings
	}
	time.Sleep(diagnoseEvery)
	if found = d.status().Findings; len(found) != 1 || found[0].Kind != kind || found[0].Backend+found[0].Model != where {
		d.Fatalf("want %s at %q, got %+v\n%s", kind, where, found, d.get("/cluster/status"))
	}
	f := found[0]
	d.Logf("%+v", f)
	for _, word := range append(words, where) {
		if !strings.Contains(f.Problem+f.Cost+f.Advice, word) || f.Cost == "" || f.Advice == "" {
			d.Errorf("want %q, a cost and advice in %+v", word, f)
		}
	}
	if metric := fmt.Sprintf("kvca_findings{kind=%q} 1", kind); !strings.Contains(d.get("/metrics"), metric) {
		d.Errorf("the metrics lack %s", metric)
	}
	if lines := strings.Count(d.log.String(), "level=WARN msg=finding kind="+kind); lines != 1 {
		d.Errorf("%d lines about the finding, want 1:\n%s", lines, d.log)
	}
}

// wantNone watches the status for that long.
func (d *diagnosed) wantNone(watch time.Duration) {
	d.Helper()
	for end := time.Now().Add(watch); time.Now().Before(end); time.Sleep(2 * time.Second) {
		if s := d.status(); s.Findings == nil || len(s.Findings) > 0 {
			d.Fatalf("want an empty list, got %+v", s.Findings)
		}
	}
}

// addSimulated adds a simulated engine. wrap may be nil.
func (d *diagnosed) addSimulated(c backend.Config, s engine.ServerConfig, wrap func(http.Handler) http.HandlerFunc) {
	s.Model = "m"
	e := engine.NewServer(s)
	e.Start(d.Context())
	d.Cleanup(e.Close)
	var handler http.Handler = e
	if wrap != nil {
		handler = wrap(e)
	}
	d.serve(d.listen(c.ID), &http.Server{Handler: handler})
	d.register(c)
}
