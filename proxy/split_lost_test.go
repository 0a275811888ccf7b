package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router"
)

// order has a simulated engine fail in this way from now on.
func (g *splitRig) order(id, mode string) {
	g.Helper()
	s := g.servers[id]
	resp, err := s.Client().Post(s.URL+"/sim/fail", "application/json", strings.NewReader(`{"count":-1,"mode":"`+mode+`"}`))
	if err != nil || resp.StatusCode != 200 {
		g.Fatal(resp, err)
	}
	resp.Body.Close()
	g.settle()
}

func TestAPrefillEngineThatLosesItsTransfersIsLeftOut(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, mode := range []string{"lose-transfer", "no-params"} {
		g := newSplitRig(t, engine.NIXLPull, "p0 d0")
		g.order("p0", mode)
		for i := range 12 {
			g.expect(200, chatPath, splitChat(i, i%2 == 0))
			g.atRest()
		}
		if sent := kinds(g.settle()); strings.Count(sent, "P") != 5 || strings.Count(sent, "plain") != 12 {
			t.Errorf("%s: engines got %s, want 5 prefill legs", mode, sent)
		}
	}
}

func TestRequestsThatFailAnywayPauseNoPrefillEngine(t *testing.T) {
	longtest.SkipIfShort(t)
	g := newSplitRig(t, engine.NIXLPull, "p0 d0")
	for range 8 {
		g.fail(nil, []fault{failsInStream, failsInStream})
		g.expect(200, chatPath, splitChat(1, true))
		if sent := kinds(g.settle()); sent != "P D plain" {
			t.Fatalf("engines got %s", sent)
		}
	}
}

func TestARequestDoesNotWaitForThePushOfADeadEngine(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			protocol engine.Protocol
			stream   bool
		}{{engine.NIXLPush, false}, {engine.NIXLPush, true}, {engine.Mooncake, false}, {engine.Mooncake, true}} {
			g := newSplitRig(t, c.protocol, "p0 d0", inMemory(t), func(_ *rigConfig, _ *router.Config, pc *poolConfig) {
				pc.HealthInterval = time.Second
			})
			g.order("p0", "lose-transfer")
			g.fail(nil, []fault{func(w http.ResponseWriter, r *http.Request, e http.Handler) {
				g.kill("p0")
				defer time.AfterFunc(20*time.Second, func() { g.kill("d0") }).Stop() // ends a test that fails
				e.ServeHTTP(w, r)
			}})
			text := g.expect(200, chatPath, splitChat(1, c.stream))
			if calls := g.settle(); kinds(calls) != "P D plain" || !wroteIt(calls, text) {
				t.Errorf("engines got %s, the client %s", kinds(calls), text)
			}
		}
	})
}

func TestLostTransferIsBlamedOnThePrefillEngineInEachAPI(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, name := range []string{"chat", "messages", "responses"} {
		api, g := streamAPIs[name], newSplitRig(t, engine.NIXLPull, "p0 d0 d1")
		g.order("p0", "lose-transfer")
		for i := range 8 {
			g.expect(200, api.path, withMembers(api.body(long(i, 3000)), `"max_tokens":4,"max_output_tokens":4`))
			g.atRest()
		}
		if sent := kinds(g.settle()); strings.Count(sent, "P D plain") != 5 || strings.Contains(g.log.String(), "breaker opened") {
			t.Errorf("%s: engines got %s, want 5 splits and no open breaker", name, sent)
		}
	}
}

func TestSGLangPairPassesOnTheClientsOwnFault(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, name := range []string{"chat", "messages", "responses"} {
		api := streamAPIs[name]
		event := api.opening + fmt.Sprintf(api.failure, 400, "invalid_request_error", "bad grammar")
		refuses := func(w http.ResponseWriter, r *http.Request, _ http.Handler) { api.sends(event, nil)(w, r) }
		for _, legs := range [][]fault{{refuses, hangs}, {hangs, refuses}} {
			g := newSplitRig(t, engine.SGLangRooms, "p0 d0")
			g.fail(legs[:1], legs[1:])
			if text, calls := g.expect(200, api.path, api.body("hi")), g.settle(); text != event || len(calls) > 2 {
				t.Errorf("%s: engines got %s, the client %q", name, kinds(calls), text)
			}
		}
	}
}

func TestSeveralChoicesGoToTheSGLangEngineWithoutARole(t *testing.T) {
	g := newSplitRig(t, engine.SGLangRooms, "p0 d0")
	g.addEngine("whole", "m")
	g.waitReady()
	for i := range 10 {
		g.expect(200, chatPath, withMembers(splitChat(i, false), `"n":2`))
	}
	if calls := g.settle(); len(calls) > 0 {
		t.Errorf("the pair got %s", kinds(calls))
	}
}
