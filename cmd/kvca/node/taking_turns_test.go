package node

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/clusterstatus"
	"kvca/proxy/status/requestlog"
)

// overloadTime is long enough for the node to detect thrashing, and for queued turns to reach their
// maximum wait.
const overloadTime = 8 * time.Minute

// patientAgents returns n agents that stream, and that send the SDKs' default timeout.
func patientAgents(key string, n int) clientGroup {
	return clientGroup{
		key: key, clients: n, prompt: 12_000, answer: 12, followUps: 60, pause: time.Second, stream: true, isAgent: true, timeout: "600",
	}
}

// smallCacheTokens is the size of the cache, and so the longest context.
const smallCacheTokens = 64_000

func (f *operatedFleet) startWithSmallCache(settings string) *configured {
	small := engine.Profile70B
	small.KVTokens = smallCacheTokens
	f.addEngines(small, "e1")
	return f.start(oneEngine + settings)
}

func (f *operatedFleet) heldTurns() (n int) {
	_, n = metricTotal(f.T, "kvca_session_wait_seconds", f.nodes...)
	return n
}

// awaitHeldTurns waits until session admission has queued a turn for longer than the first
// keep-alive takes, and returns the status at that moment.
func (f *operatedFleet) awaitHeldTurns(n *configured) clusterstatus.Status {
	f.Helper()
	for end := time.Now().Add(overloadTime); time.Now().Before(end); time.Sleep(time.Second) {
		if s := f.statusOf(n); len(s.Sessions.Models) > 0 && s.Sessions.Models[0].LongestWaitS > 20 {
			return s
		}
	}
	f.Fatalf("no turn is held: %+v", f.statusOf(n).Sessions)
	return clusterstatus.Status{}
}

func (f *operatedFleet) slowestRequests(n *configured, tenant string) []requestlog.Request {
	var list requestlog.List
	f.must(json.Unmarshal(getAdmin(n.Node, "/requests?order=delay&tenant="+tenant).Body.Bytes(), &list))
	if len(list.Requests) == 0 {
		f.Fatalf("the tenant %q has had no request", tenant)
	}
	return list.Requests
}

func (f *operatedFleet) expectNoFailure() {
	f.Helper()
	if n := f.failed.Load(); n > 0 {
		f.Errorf("%d requests have failed", n)
	}
}

func TestSessionAdmissionStartsUnderOverloadWithoutFlags(t *testing.T) {
	answers := make(map[string]int64)
	for _, settings := range []string{"", "session_wait: 0", "stream_keepalive: 0", "stream_keepalive: 5m"} {
		inOperatedFleet(t, func(f *operatedFleet) {
			f.startWithSmallCache(settings)
			f.keepSending(patientAgents("", 10))
			time.Sleep(overloadTime / 2)
			f.expectNoFailure()
			answers[settings] = f.answered.Load()
			if held := f.heldTurns(); (held > 0) != (settings == "") {
				f.Errorf("with the settings %q, %d turns were held", settings, held)
			}
		})
	}
	t.Logf("answers by settings: %v", answers)
	if float64(answers[""]) < 1.5*float64(answers["session_wait: 0"]) {
		t.Error("want 1.5 times the answers by default")
	}
}

func TestStudyOnlyAgentsWithLongTimeoutsAreQueued(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	kinds := []struct {
		tenant string // its line in the keys file
		change func(*clientGroup)
		isHeld bool
	}{
		{"codex", func(g *clientGroup) { g.timeout, g.userAgent = "", "codex_exec/0.177.3" }, true},
		{"five-minutes", func(g *clientGroup) { g.timeout = "300" }, true},
		{"one-minute", func(g *clientGroup) { g.timeout = "60" }, false},
		{"unknown", func(g *clientGroup) { g.timeout = "" }, false},
		{"stated, client_timeout: 10m", func(g *clientGroup) { g.timeout = "" }, true},
		{"stated-short, client_timeout: 1m", func(*clientGroup) {}, false},
		{"unstreamed", func(g *clientGroup) { g.stream = false }, false},
		{"limited, limits: {concurrent: 2}", func(*clientGroup) {}, true},
		{"limited-model, per_model: {sim: {concurrent: 2}}", func(*clientGroup) {}, true},
		{"hurried, queue_wait: 5s", func(*clientGroup) {}, false},
	}
	inOperatedFleet(t, func(f *operatedFleet) {
		tenants := []string{"others"}
		for _, kind := range kinds {
			tenants = append(tenants, kind.tenant+", class: 9") // the lowest priority class, so its sessions are admitted last
		}
		f.writeKeys(tenants...)
		n := f.startWithSmallCache(withKeys)
		f.keepSending(patientAgents("others", 10))
		for i, kind := range kinds {
			f.awaitHeldTurns(n)
			name, _, _ := strings.Cut(kind.tenant, ",")
			g := patientAgents(name, 1)
			kind.change(&g)
			status := f.ask(g, uint64(i), 0)
			time.Sleep(20 * time.Second)
			timeoutMS := 600_000.0
			if name == "codex" || name == "five-minutes" {
				timeoutMS /= 2
			}
			if r := f.slowestRequests(n, name)[0]; status != http.StatusOK || (r.Held > 0) != kind.isHeld || r.FirstToken >= timeoutMS {
				f.Errorf("%s: want it answered in time, and held: %v; got %+v", name, kind.isHeld, r)
			}
		}
		f.expectNoFailure()
	})
}

func TestStatusReportsActiveSessionAdmission(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		n := f.startWithSmallCache("")
		if s := f.statusOf(n).Sessions; !s.Auto || s.WaitS != 600 || s.Models != nil {
			f.Errorf("an idle node says %+v", s)
		}
		f.keepSending(patientAgents("", 10))
		time.Sleep(overloadTime / 2)
		s := f.awaitHeldTurns(n)
		text, _ := json.Marshal([]any{s.Summary, s.Findings, s.Cache})
		f.expectWords(string(text), "session admission is queueing", "More cache ends the waits", "!set --session-wait")
		if gauge, _ := metricTotal(f.T, "kvca_sessions_taking_turns", n); gauge != 1 || !s.Sessions.Models[0].TakingTurns {
			f.Errorf("the gauge is %v, and status says %+v", gauge, s.Sessions)
		}
		demand, _ := metricTotal(f.T, "kvca_model_demand_requests", n)
		if waiting, _ := metricTotal(f.T, "kvca_sessions_waiting", n); waiting == 0 || demand < waiting {
			f.Errorf("an autoscaler sees a demand of %v and %v held turns", demand, waiting)
		}
		if r := f.slowestRequests(n, "")[0]; r.MainDelay != "held" || r.Held < r.Delay/2 {
			f.Errorf("the slowest request is %+v", r)
		}
	})
}

func TestStudyStatusRecommendsSessionAdmissionWithItsCondition(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for name, c := range map[string]struct {
		change           func(*clientGroup)
		advice, settings string
	}{
		"no timeout":    {func(g *clientGroup) { g.timeout = "" }, "set --client-timeout 10m", "client_timeout: 10m"},
		"unsure agents": {func(g *clientGroup) { g.isSDK, g.clients = true, 60 }, "set --client-timeout 10m", ""},
		"no agents":     {func(g *clientGroup) { g.isAgent = false }, "set --session-wait 4m", "session_wait: 4m"},
	} {
		t.Run(name, func(t *testing.T) {
			inOperatedFleet(t, func(f *operatedFleet) {
				n := f.startWithSmallCache("")
				g := patientAgents("", 10)
				c.change(&g)
				f.keepSending(g)
				time.Sleep(overloadTime / 2)
				f.awaitFinding("thrashing", true)
				cache, _ := json.Marshal(f.statusOf(n).Cache)
				f.expectWords(string(cache), c.advice, "wait that long")
				f.expectWords(f.finding("thrashing"), c.advice, "wait that long")
				if c.settings != "" {
					f.followAdvice("thrashing", c.advice, f.editing(oneEngine+c.settings))
				}
			})
		})
	}
}

// A framework around an SDK may disconnect after 120 s without a token. Without session admission,
// the time to first token grows by about 3 s for each of these agents.
func TestStudyAgentsWithUncertainTimeoutsGetAFirstTokenWithinTwoMinutes(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for _, agents := range []int{10, 20, 30} {
		inOperatedFleet(t, func(f *operatedFleet) {
			n := f.startWithSmallCache("")
			g := patientAgents("", agents)
			g.isSDK = true
			f.keepSending(g)
			time.Sleep(overloadTime)
			f.expectNoFailure()
			requests := f.slowestRequests(n, "")
			slowest := requests[0]
			for _, r := range requests {
				if r.FirstToken > slowest.FirstToken {
					slowest = r
				}
			}
			f.Logf("%d agents: %d answers, %d held, the latest first token took %v ms", agents, f.answered.Load(), f.heldTurns(), slowest.FirstToken)
			if slowest.FirstToken >= 120_000 || agents == 10 && f.heldTurns() == 0 {
				f.Errorf("of %d agents, %d turns were held, and the slowest is %+v", agents, f.heldTurns(), slowest)
			}
		})
	}
}

func TestStudyQueuedTurnThatIsResentToAnyNodeIsServedWithItsCopy(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for gap, wantHeld := range map[time.Duration]bool{20 * time.Second: false, time.Second: true} { // a client's retry, and an RL trainer's samples of one prompt
		inOperatedFleet(t, func(f *operatedFleet) {
			first := f.startWithSmallCache("client_timeout: 10m")
			entrance := f.entrance.Load()
			joined := f.start("")
			direct := &operatedFleet{T: f.T, sending: f.sending, http: f.http}
			direct.entrance.Store(entrance)
			g := patientAgents("", 16)
			g.timeout = ""
			f.keepSending(g) // at the joined node, which has learned the timeout
			f.awaitHeldTurns(joined)
			statuses := make(chan int, 2)
			f.clients.Go(func() { statuses <- direct.ask(g, 1, 0) })
			time.Sleep(gap)
			f.clients.Go(func() { statuses <- f.ask(g, 1, 0) })
			time.Sleep(20 * time.Second)
			if isHeld := len(statuses) < 2; isHeld != wantHeld {
				f.Errorf("%d of 2 copies that came %v apart are answered: %+v", len(statuses), gap, f.statusOf(first).Sessions)
			}
			if a, b := <-statuses, <-statuses; a != http.StatusOK || b != http.StatusOK {
				f.Errorf("the copies got %d and %d", a, b)
			}
		})
	}
}

func TestTurnThatIsOnlyJustTooLongGetsItsStatusAtOnce(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		n := f.startWithSmallCache("")
		f.keepSending(patientAgents("", 16))
		for id, size := range [][2]int{{smallCacheTokens + 100, 12}, {20_000, smallCacheTokens - 19_000}} {
			f.awaitHeldTurns(n)
			g := patientAgents("", 1)
			g.prompt, g.answer = size[0], size[1]
			if status := f.ask(g, uint64(id), 0); status != http.StatusBadRequest {
				f.Errorf("a prompt of %d tokens with an answer of %d got the status %d", g.prompt, g.answer, status)
			}
		}
	})
}

func TestStudyQueueRejectsNoTurnThatSessionAdmissionHasQueued(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for _, settings := range []string{"queue_wait: 2s", "queue_wait: 10m\nqueue_size: 1"} {
		inOperatedFleet(t, func(f *operatedFleet) {
			n := f.startWithSmallCache("")
			f.keepSending(patientAgents("", 16))
			f.awaitHeldTurns(n)
			time.Sleep(30 * time.Second)
			// Turning session admission off sends all its queued turns to the request queue at
			// once.
			f.edit(oneEngine + "max_active: 2\nsession_wait: 0\n" + settings)
			time.Sleep(30 * time.Second)
			refused := f.failed.Load()
			var list requestlog.List
			f.must(json.Unmarshal(getAdmin(n.Node, "/requests?result=refused&order=delay").Body.Bytes(), &list))
			if refused == 0 || len(list.Requests) == 0 || list.Requests[0].Held > 1000 || f.brokenOff.Load() > 0 {
				f.Errorf("with %q, %d turns were refused, %d of them inside a stream: want some, and no held one", settings, refused, f.brokenOff.Load())
			}
		})
	}
}

func TestQueuedTurnsAreServedWhenTheBodyBudgetRunsLow(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		n := f.startWithSmallCache("body_budget: 8MiB\nmax_body_bytes: 8MiB")
		f.keepSending(patientAgents("", 10))
		f.awaitHeldTurns(n)
		upload := f.beginUpload(5 << 20)
		defer upload.Close()
		time.Sleep(3 * time.Second)
		if s := f.statusOf(n).Sessions.Models[0]; s.Waiting > 0 {
			f.Errorf("%d turns are still held", s.Waiting)
		}
		f.expectNoFailure()
	})
}

// beginUpload sends all but the last byte of a body, which then takes its part of the budget.
func (f *operatedFleet) beginUpload(bytes int) io.Closer {
	address := strings.TrimPrefix(*f.entrance.Load(), "http://")
	conn, err := f.http.Transport.(*http.Transport).DialContext(f.Context(), "tcp", address)
	f.must(err)
	_, err = fmt.Fprintf(conn, "POST /v1/chat/completions HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", bytes, strings.Repeat(" ", bytes-1))
	f.must(err)
	return conn
}

// Each additional agent increases the time to first token, until the timeout leaves no time for
// queueing.
func TestSessionWaitWithNoTimeLeftIsCountedAsReachingItsLimit(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		n := f.startWithSmallCache("client_timeout: 2m")
		f.keepSending(patientAgents("", 10))
		f.awaitHeldTurns(n)
		for id := range uint64(100) {
			f.clients.Go(func() { f.ask(patientAgents("", 1), id, 0) })
		}
		time.Sleep(5 * time.Second)
		const waits = "kvca_session_waits_total{reason=%q} 0\n"
		f.expectWords(getAdmin(n.Node, "/metrics").Body.String(), fmt.Sprintf(waits, "released"), "!"+fmt.Sprintf(waits, "limit"))
	})
}

func TestStudyDisconnectsChangeOnlyTheDeadlinesOfSimilarClients(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for leaveAfter, wantLearned := range map[time.Duration]bool{500 * time.Millisecond: false, 20 * time.Second: true} {
		inOperatedFleet(t, func(f *operatedFleet) {
			f.writeKeys("team", "other, class: 9")
			n := f.startWithSmallCache(withKeys)
			f.keepSending(patientAgents("team", 16))
			f.awaitHeldTurns(n)
			behindProxy := &operatedFleet{T: f.T, sending: f.sending, http: &http.Client{Transport: f.http.Transport, Timeout: leaveAfter}}
			behindProxy.entrance.Store(f.entrance.Load())
			for id := range uint64(3) {
				behindProxy.ask(patientAgents("other", 1), id, 0)
			}
			if isServed := behindProxy.ask(patientAgents("other", 1), 3, 0) == http.StatusOK; isServed != wantLearned {
				f.Errorf("after three clients have left at %v, a fourth is served in time: %v", leaveAfter, isServed)
			}
			if s := f.statusOf(n).Sessions.Models[0]; s.Waiting < 10 {
				f.Errorf("the other tenant's requests are no longer queued: %+v", s)
			}
			f.expectNoFailure()
		})
	}
}

// Queued requests would otherwise use up the limit, and get the tenant's further requests rejected.
func TestStudyQueuedRequestsDoNotCountTowardAConcurrencyLimit(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	inOperatedFleet(t, func(f *operatedFleet) {
		f.writeKeys("team, limits: {concurrent: 12}")
		n := f.startWithSmallCache(withKeys)
		f.keepSending(patientAgents("team", 12))
		f.awaitHeldTurns(n)
		statuses := make(chan int, 6)
		for id := range uint64(cap(statuses)) {
			f.clients.Go(func() { statuses <- f.ask(clientGroup{key: "team", prompt: 100, answer: 12}, id, 0) })
		}
		for range cap(statuses) {
			if status := <-statuses; status != http.StatusOK {
				f.Errorf("a short request beside the queued agents got the status %d", status)
			}
		}
		time.Sleep(overloadTime)
		f.expectNoFailure()
	})
}

func TestShutdownRespondsToTurnsThatSessionAdmissionHasQueued(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		n := f.startWithSmallCache("drain_delay: 1m") // the running agents stay admitted meanwhile
		f.keepSending(patientAgents("", 10))
		f.awaitHeldTurns(n)
		held := make(chan int, 1)
		f.clients.Go(func() { held <- f.ask(patientAgents("", 1), 1, 0) })
		time.Sleep(100 * time.Millisecond)
		began := time.Now()
		n.Stop()
		if status := <-held; status != http.StatusOK || time.Since(began) > 30*time.Second {
			f.Errorf("status %d after %v", status, time.Since(began))
		}
		time.Sleep(2 * time.Minute)
	})
}

func TestAutoSessionAdmissionStaysOffIfAPeerHasItOff(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.startWithSmallCache("session_wait: 0")
		n := f.start(oneEngine)
		f.keepSending(patientAgents("", 10))
		time.Sleep(overloadTime / 2)
		f.expectWords(f.finding("nodes_differ"), "session-wait", "queue no sessions")
		f.expectWords(f.finding("thrashing"), "the same --session-wait")
		if held := f.heldTurns(); held > 0 || f.statusOf(n).Sessions.Models[0].Waiting > 0 {
			f.Errorf("%d turns were held: %+v", held, f.statusOf(n).Sessions)
		}
		f.edit(oneEngine + "session_wait: auto")
		f.awaitHeldTurns(n)
		f.awaitFinding("nodes_differ", false)
	})
}

func TestQueuedTurnCanBeLookedUpWhileItWaits(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		n := f.startWithSmallCache("")
		f.keepSending(patientAgents("", 10))
		f.awaitHeldTurns(n)
		for stage, isRight := range map[string]func(r requestlog.Request) bool{
			"held":    func(r requestlog.Request) bool { return r.Held > 20_000 && r.MainDelay == "held" && r.Backend == "" },
			"running": func(r requestlog.Request) bool { return r.Backend == "e1" },
		} {
			var list requestlog.List
			for end := time.Now().Add(5 * time.Second); len(list.Requests) == 0 && time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
				f.must(json.Unmarshal(getAdmin(n.Node, "/requests?order=slowest&stage="+stage).Body.Bytes(), &list))
			}
			if len(list.Requests) == 0 || list.Requests[0].Stage != stage || !isRight(list.Requests[0]) {
				f.Errorf("%s: %+v", stage, list.Requests)
			}
		}
	})
}
