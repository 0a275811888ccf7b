package sim

import (
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// answered returns a request with 100 prompt tokens and the given number of output tokens.
func answered(number uint64, tokens int) trace.Request {
	r := prompt(number, 100)
	r.OutputTokens = tokens
	return r
}

func TestEndToEndFiguresMatchAManualCalculation(t *testing.T) {
	_, r := play(t, Config{Policy: "cost", Profile: round}, singles(time.Second, answered(1, 1), answered(2, 11), answered(3, 51)))
	const first = 1.5e-3 + 10e-3 + 100*10e-6 // three hops, a step and the prompt
	if !near(r.LastToken.Mean, first+0.2) || !near(r.LastToken.P90, first+0.5) || r.AnswerS != r.LastToken.Mean {
		t.Errorf("last token %+v, answer %v", r.LastToken, r.AnswerS)
	}
	if !near(r.TPOTS, 10e-3) || !near(r.RequestsPerS, 3/(2+0.5e-3+first+0.5)) {
		t.Errorf("%v s a token, %v requests a second", r.TPOTS, r.RequestsPerS)
	}
}

func TestNonStreamingTTFTEqualsItsEndToEndLatency(t *testing.T) {
	for _, cfg := range []Config{{Policy: "cost"}, {Policy: "cost", Nodes: 3}, {Policy: "dynamo"}, {Policy: "oracle"}} {
		cfg.Profile, cfg.Unstreamed = round, true
		_, r := play(t, cfg, singles(time.Second, answered(1, 11), answered(2, 51)))
		if r.Failed != 0 || r.TTFT != r.LastToken || r.TTFT.Mean < 0.3 || !near(r.TPOTS, 10e-3) {
			t.Errorf("%s on %d nodes: %+v", cfg.Policy, cfg.Nodes, r)
		}
	}
}

func TestRouterSeesThatARequestIsNonStreaming(t *testing.T) {
	tr := singles(0, answered(1, 11))
	s, _ := play(t, Config{Policy: "cost", Profile: round, Unstreamed: true}, tr)
	j := &job{request: &tr.Sessions[0].Requests[0], session: &session{Session: &tr.Sessions[0]}}
	if !s.gate.(*product).node.routerRequest(j).Unstreamed {
		t.Error("the router takes the request for a stream")
	}
}

func TestOnlyANonStreamingRequestIsRetriedAfterItsFirstToken(t *testing.T) {
	for unstreamed, failed := range map[bool]int{false: 2, true: 0} {
		cfg := Config{Policy: "round-robin", Backends: 2, Profile: round, Unstreamed: unstreamed}
		cfg.Disturb = []Disturbance{{At: time.Second, Kind: RestartBackend, Down: time.Hour}}
		_, r := play(t, cfg, singles(0, answered(1, 500), answered(2, 500), answered(3, 500), answered(4, 500)))
		if r.Failed != failed || r.Retried != 2-failed {
			t.Errorf("unstreamed %v: %d failed and %d retried", unstreamed, r.Failed, r.Retried)
		}
	}
}

func TestScrapeReportsRequestsThatTheNodeDidNotSend(t *testing.T) {
	s, err := newSimulation(Config{Policy: "cost", Profile: round}, singles(0, answered(1, 1)))
	if err != nil {
		t.Fatal(err)
	}
	v, n := s.engines.servers[0], s.gate.(*product).node
	v.Submit(0, engine.Request{ID: 1, PromptTokens: 100, OutputTokens: 1000})
	v.Advance(time.Second, v.emit)
	n.scrape(s.engines.servers)
	if got := n.members[0].Bypass(); got != 1 {
		t.Errorf("%d requests bypass the node, want 1", got)
	}
}

func TestScrapeCountsNoneOfTheNodesOwnRequestsAsBypassing(t *testing.T) {
	profile := round
	profile.MaxBatchedTokens = 128
	s, err := newSimulation(Config{Policy: "cost", Profile: profile}, singles(0, answered(1, 9), answered(2, 9), answered(3, 9), answered(4, 9)))
	if err != nil {
		t.Fatal(err)
	}
	n, most := s.gate.(*product).node, int64(0)
	s.loop.every(time.Millisecond, func() {
		n.scrape(s.engines.servers)
		most = max(most, n.members[0].Bypass())
	})
	if err := s.play(t.Context()); err != nil || most != 0 {
		t.Errorf("up to %d requests bypass the node, error %v", most, err)
	}
}

func TestOracleFinishesLongResponsesNoLaterThanLeastRequest(t *testing.T) {
	longtest.SkipIfShort(t)
	o := trace.SharedDocument
	o.Requests = 300
	run := func(policy string) float64 {
		_, r := play(t, Config{Policy: policy, Backends: 8, Profile: engine.Profile32B}, trace.LongAnswers(o))
		return r.AnswerS
	}
	if oracle, plain := run("oracle"), run("least-request"); oracle > 1.02*plain {
		t.Errorf("answers take %.1f s with the oracle, and %.1f s with least-request", oracle, plain)
	}
}
