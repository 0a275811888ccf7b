package proxy

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/reported"
)

func TestAvoidedBackendIsShownWithItsReason(t *testing.T) {
	longtest.SkipIfShort(t)
	tenants := with(func(c *rigConfig) {
		c.Tenants = people{"main": {Name: "main"}, "monitor": {Name: "monitor"}}
		c.ShareCaches = true // so that one tenant's prompt draws the other to a
	})
	for reason, answer := range map[string]http.HandlerFunc{
		"client_failures": answers(500, "application/json", `{"error":"CUDA error"}`),
		"queue_full":      status(429),
		"key_refused":     status(401),
		"missing_path":    http.NotFound,
		"short_context":   answers(400, "application/json", `{"error":{"message":"This model's maximum context length is 100 tokens."}}`),
	} {
		atBothDoors(t, reason, func(f *virtualFleet) {
			e := f.addListing("a", `{"id":"m","max_model_len":100}`, chatAnswer)
			turn := func(i int) string { return chat(long(0, 4000), "fine", long(i, 20)) }
			f.want(f.ask(chatPath, turn(0), "Authorization", "monitor"), 200)
			f.addListing("b", `{"id":"m","max_model_len":100000}`, status(400)) // so the prompt is not learned there
			e.answer(answer)
			for i := range 3 {
				f.ask(chatPath, turn(i), "Authorization", "main")
			}
			s := f.pool.Get("a").Status()
			if len(s.Avoided) != 1 || s.Avoided[0].Reason != reason || s.Health != "healthy" {
				f.Errorf("%s, and avoided for %+v", s.Health, s.Avoided)
			}
			level := map[bool]string{true: "INFO", false: "WARN"}[reason == "short_context"]
			if n := strings.Count(f.log.String(), level+` msg="some requests avoid a backend" backend=a reason=`+reason); n != 1 {
				f.Errorf("%d lines in\n%s", n, f.log)
			}
			if now, ever := f.backendMetric("kvca_backend_problem", reason), f.backendMetric("kvca_backend_avoided_total", reason); now != 1 || ever != 1 {
				f.Errorf("the gauge is %v and the counter %v, want 1 and 1", now, ever)
			}
			if c := f.explain("?tenant=main", turn(9)).Candidates[0]; c.Eligible || c.Why != "avoided" || c.Reason != reason {
				f.Errorf("explained as %+v", c)
			}
			time.Sleep(reported.RejectionMemory)
			if s := f.pool.Get("a").Status(); len(s.Avoided) > 0 {
				f.Errorf("still avoided for %+v", s.Avoided)
			}
		}, tenants)
	}
}

// A full queue is avoided for half a second at a time, which status and Prometheus would seldom catch.
func TestBriefAvoidanceStaysInStatusForHalfAMinute(t *testing.T) {
	inVirtualFleet(t, "queue_full", func(f *virtualFleet) {
		f.add("a", status(429))
		for i := range 3 {
			f.ask(chatPath, chat(long(i, 20)))
		}
		time.Sleep(25 * time.Second)
		if s := f.pool.Get("a").Status(); len(s.Avoided) != 1 || f.backendMetric("kvca_backend_problem", "queue_full") != 1 {
			f.Errorf("after 25 s it is avoided for %+v, want queue_full in status and metrics", s.Avoided)
		}
		if c := f.explain("", chat("hi")).Candidates[0]; !c.Eligible {
			f.Errorf("requests still avoid it: %+v", c)
		}
		time.Sleep(10 * time.Second)
		if s := f.pool.Get("a").Status(); len(s.Avoided) > 0 {
			f.Errorf("after 35 s it is avoided for %+v, want nothing", s.Avoided)
		}
	})
}

func TestAvoidanceIsLoggedOnceAMinute(t *testing.T) {
	inVirtualFleet(t, "90 s", func(f *virtualFleet) {
		f.add("a", chatAnswer)
		for range 45 {
			f.pool.Avoid(f.facts("a"), backend.Scope{Client: "c"}, time.Second)
			f.pool.Avoid(f.facts("a"), backend.Scope{Client: "c"}, time.Second)
			time.Sleep(2 * time.Second)
		}
		lines, counted := strings.Count(f.log.String(), "avoid a backend"), f.backendMetric("kvca_backend_avoided_total", "client_failures")
		if lines != 2 || counted != 45 {
			f.Errorf("%d lines for %v times, want 2 for 45", lines, counted)
		}
	})
}

func TestPathThatAllEnginesLackGetsNoRetryAndNoFinding(t *testing.T) {
	const path = "/v1/messages/count_tokens"
	inDiagnosedFleet(t, "with a fallback model", func(d *diagnosed) {
		engines := []*virtualEngine{d.add("a", http.NotFound), d.add("b", http.NotFound), d.addListing("spare", `{"id":"small"}`, http.NotFound)}
		for range 10 {
			d.want(d.ask(path, chat("hi")), 404)
		}
		if tries := engines[0].served.Load() + engines[1].served.Load() + engines[2].served.Load(); tries != 3+9 {
			d.Errorf("%d tries, want 3 for the first request and 1 for each other", tries)
		}
		d.wantNone(10 * time.Second)
		d.add("newer", chatAnswer)
		d.want(d.ask(path, chat("hi")), 200)
		if found := d.status().Findings; len(found) != 2 || found[0].Backend != "a" || found[1].Backend != "b" {
			d.Errorf("beside an engine with the path, the findings are %v", found)
		}
	}, withFallback)
}
