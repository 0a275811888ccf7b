package proxy

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"kvca/proxy/backend"
	"kvca/proxy/status/observe"
	"kvca/proxy/tenant"
	"kvca/state/quota"
)

// wantPanics checks how many panics were logged and counted, and forgets the log.
func (f *virtualFleet) wantPanics(want int) {
	f.Helper()
	synctest.Wait()
	logged := strings.Count(f.log.String(), `level=ERROR msg="request panicked"`)
	if counted := testutil.ToFloat64(f.proxy.env.Metrics.Panics); logged != want || int(counted) != want {
		f.Errorf("%d panics were logged and %v counted, want %d", logged, counted, want)
	}
	f.log.b.Reset()
}

type panickingPurse struct{ *purse }

func (panickingPurse) Settle(string, int64) { panic("boom") }

func TestPanicInOneReleaseSkipsNoOther(t *testing.T) {
	p := panickingPurse{newPurse()}
	atBothDoors(t, "the call's first", func(f *virtualFleet) {
		f.add("a", chatAnswer)
		for range 2 {
			f.want(f.ask(chatPath, chat("hi"), "Authorization", "a"), 200, "fine")
		}
		f.wantPanics(2)
		if _, under := p.spent("a"); under != 0 {
			f.Errorf("%d requests still count toward the tenant's limit", under)
		}
	}, withQueue(1), with(func(c *rigConfig) {
		c.Tenants = people{"a": {Name: "a", Limits: quota.Limit{Tokens: 1}}}
		c.Limiter = tenant.NewLimiter(p, nil)
	}))
	inVirtualFleet(t, "the model's first", func(f *virtualFleet) {
		f.add("a", chatAnswer)
		x := f.admit("POST "+chatPath, "", chat("hi"))
		g := f.book(x)
		g.Ticket.Close()
		g.Ticket = nil
		x.close()
		f.wantPanics(1)
		time.Sleep(2 * time.Minute)
		if demand := f.pool.Demands()["m"]; demand != 0 || x.model.prompt.Hasher != nil {
			f.Errorf("the model's demand is %d; the hasher is held: %t", demand, x.model.prompt.Hasher != nil)
		}
	})
}

type panickingObserver struct{}

func (panickingObserver) Ended(*observe.Record) { panic("boom") }

func TestPanicOfAnObserverEndsNoNode(t *testing.T) {
	atBothDoors(t, "after the answer", func(f *virtualFleet) {
		f.add("a", chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 200, "fine")
		f.wantPanics(1)
	}, with(func(c *rigConfig) { c.Observers = []observe.Observer{panickingObserver{}} }))
}

func TestPanicOfTheAdminAPIIsLoggedAndCounted(t *testing.T) {
	inVirtualFleet(t, "record", func(f *virtualFleet) {
		admin := NewAdmin(AdminConfig{Proxy: f.proxy, Gatherer: f.registry, Record: func(http.ResponseWriter, *http.Request) { panic("boom") }})
		w := httptest.NewRecorder()
		admin.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/record", nil))
		if w.Code != 500 || !strings.Contains(w.Body.String(), "internal_error") {
			f.Errorf("status %d: %s", w.Code, w.Body)
		}
		f.wantPanics(1)
	})
}

func TestTenantPaysOnlyForWorkOfAnEngine(t *testing.T) {
	api := streamAPIs["chat"]
	failure := `data: {"error":{"code":500,"message":"out of memory"}}` + "\n\n"
	for name, c := range map[string]struct {
		answer http.HandlerFunc
		pays   bool
	}{
		"answer":              {api.sends(api.whole(), nil), true},
		"refusal":             {status(503), false},
		"bad request":         {status(400), false},
		"no answer":           {delayed(time.Second, aborts), false},
		"error before output": {api.sends(failure, nil), false},
		"error behind output": {api.sends(api.token+failure, nil), true},
		"broken stream":       {api.sends(api.token, aborts), true},
		"client leaves":       {staysSilent, true},
	} {
		p := newPurse()
		atBothDoors(t, name, func(f *virtualFleet) {
			clear(p.tokens)
			f.add("a", c.answer)
			f.http.Timeout = 5 * time.Second
			f.ask(chatPath, api.body(long(1, 4000)), "Authorization", "a")
			if tokens, under := p.spent("a"); (tokens > 0) != c.pays || tokens < 0 || under != 0 {
				f.Errorf("%d tokens were charged and %d requests are under way, want a charge: %t", tokens, under, c.pays)
			}
		}, with(func(c *rigConfig) {
			c.Tenants = people{"a": {Name: "a", Limits: quota.Limit{Tokens: 1}}}
			c.Limiter = tenant.NewLimiter(p, nil)
		}))
	}
}

func TestSwitchToAFallbackMovesThePlaceAndTheCharge(t *testing.T) {
	p := newPurse()
	inVirtualFleet(t, "503", func(f *virtualFleet) {
		f.start("a", status(503))
		f.register(backend.Config{ID: "a", CacheTokens: 14_000})
		spare := f.start("spare", delayed(time.Second, chatAnswer))
		spare.route("/v1/models", answers(200, "application/json", `{"data":[{"id":"small"}]}`))
		f.register(backend.Config{ID: "spare", CacheTokens: 14_000})
		pending := f.begin(chatPath, chat(long(1, 20_000)), "Authorization", "a", sessionHeader, "s")
		if models := f.proxy.Sessions().Models; len(models) != 1 || models[0].Model != "small" {
			f.Errorf("the places are %+v, want one of the model small", models)
		}
		f.want(<-pending, 200, "fine")
		time.Sleep(time.Minute)
		if tokens, _ := p.spent("a"); tokens != 101 || len(f.proxy.Sessions().Models) > 0 {
			f.Errorf("%d tokens were charged, want the answer's 101; places left: %+v", tokens, f.proxy.Sessions())
		}
	}, withSessionWait(1<<30), withFallback, with(func(c *rigConfig) {
		c.Tenants = people{"a": {Name: "a", Limits: quota.Limit{Tokens: 1}}}
		c.Limiter = tenant.NewLimiter(p, nil)
	}))
}

func TestFallbackNeedsNoSecondAdmissionToOverallLimits(t *testing.T) {
	p := newPurse()
	inVirtualFleet(t, "the limit is reached meanwhile", func(f *virtualFleet) {
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.add("a", delayed(time.Second, status(503)))
		pending := f.begin(chatPath, chat("hi"), "Authorization", "a")
		p.mu.Lock()
		p.under["a"]++
		p.most["a"] = 1
		p.mu.Unlock()
		f.want(<-pending, 200, "fine")
	}, withFallback, with(func(c *rigConfig) {
		c.Tenants = people{"a": {Name: "a", Limits: quota.Limit{Concurrent: 1}}}
		c.Limiter = tenant.NewLimiter(p, nil)
	}))
}
