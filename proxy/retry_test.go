package proxy

import (
	"io"
	"maps"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/tenant"
	"kvca/state/quota"
)

func TestEngineGetsABrokenRequestOnce(t *testing.T) {
	for _, scheme := range schemes {
		for _, header := range []string{"Idempotency-Key", "X-Idempotency-Key", "X-Other"} {
			inVirtualFleet(t, scheme+" "+header, func(f *virtualFleet) {
				f.scheme = scheme
				e := f.add("a", delayed(time.Second, chatAnswer))
				f.flood(3, 0, "", func(int) <-chan reply { return f.begin(chatPath, chat("leaves an idle connection")) })
				e.answer(func(w http.ResponseWriter, r *http.Request) {
					if r.Header.Get(header) != "k" {
						f.Errorf("%s did not reach the engine", header)
					}
					if scheme != "h2" { // a stream's reset is never a stale connection
						time.Sleep(time.Second)
					}
					aborts(w, r)
				})
				for _, body := range []string{"", chat("hi")} {
					e.served.Store(0)
					if r := f.ask("/tokenize", body, header, "k"); r.status != 502 || e.served.Load() != 1 {
						f.Errorf("%v; the engine got it %d times", r, e.served.Load())
					}
				}
			})
		}
	}
}

func TestRetryBudgetIsAFifthOfTheTraffic(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "900 requests", func(f *virtualFleet) {
		a, b := f.add("a", chatAnswer), f.add("b", chatAnswer)
		request := func(int) <-chan reply { return f.begin(chatPath, chat("hi")) }
		f.flood(700, 0, "", request)
		a.answer(status(429))
		b.answer(status(429))
		f.flood(200, 0, "", request)
		if retries := a.served.Load() + b.served.Load() - 900; retries != 180 {
			f.Errorf("%d retries, want 180", retries)
		}
	})
}

func TestDrainingBackendDoesNotPreventAFallback(t *testing.T) {
	inVirtualFleet(t, "503", func(f *virtualFleet) {
		f.add("fails", status(503))
		f.add("drains", status(500))
		f.must(f.pool.Drain("drains"))
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 200, "fine")
	}, with(func(c *rigConfig) { c.Fallbacks = map[string][]string{"m": {"small"}} }))
}

func TestClientGetsTheEarlierRefusalIfNothingBetterComes(t *testing.T) {
	for name, second := range map[string]http.HandlerFunc{"breaks": aborts, "lacks the path": http.NotFound} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			f.add("a", delayed(time.Second, status(429)))
			done := f.begin(chatPath, chat("hi"))
			f.add("b", second)
			f.want(<-done, 429, "engine says 429")
		})
	}
}

func TestTransferFieldsDoNotReachATokenizer(t *testing.T) {
	g := newIndexRig(t, 1, nil)
	e := g.engines[0]
	if err := g.pool.Change(backend.Config{ID: e.id, URL: e.URL, Role: "both"}); err != nil {
		t.Fatal(err)
	}
	var rendered atomic.Int64
	e.answer(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if strings.Contains(string(body), "CLIENTS") {
			t.Errorf("%s got %s", r.URL.Path, body)
		}
		if strings.HasSuffix(r.URL.Path, "/render") {
			rendered.Add(1)
		}
		g.renders(t, 100, 0)(w, r)
	})
	g.stores(e.id, 1)
	g.expect(200, chatPath, withMembers(aboutCaches, `"kv_transfer_params":{"remote_host":"CLIENTS"}`))
	g.expect(200, chatPath, aboutCaches)
	g.await("an ordinary prompt is tokenized", func() bool { return rendered.Load() > 0 })
}

func TestEarlierRefusalStandsIfTheFallbackIsOverItsLimit(t *testing.T) {
	p := newPurse()
	inVirtualFleet(t, "503, then 404", func(f *virtualFleet) {
		f.addListing("spare", `{"id":"small"}`, delayed(time.Minute, chatAnswer))
		running := f.begin(chatPath, strings.Replace(chat("hi"), `"m"`, `"small"`, 1), "Authorization", "a")
		p.mu.Lock()
		maps.Copy(p.most, p.under)
		p.mu.Unlock()
		f.add("a", delayed(time.Second, status(503)))
		done := f.begin(chatPath, chat("hi"), "Authorization", "a")
		f.add("b", http.NotFound)
		f.want(<-done, 503, "engine says 503")
		f.want(<-running, 200)
	}, withFallback, with(func(c *rigConfig) {
		c.Tenants = people{"a": {Name: "a", PerModel: map[string]quota.Limit{"small": {Concurrent: 1}}}}
		c.Limiter = tenant.NewLimiter(p, nil)
	}))
}
