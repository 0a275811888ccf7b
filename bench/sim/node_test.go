package sim

import (
	"testing"
	"time"

	"kvca/bench/sim/engine"
)

func TestScrapeReportsThePrefillSinceThePreviousScrape(t *testing.T) {
	s, err := newSimulation(Config{Policy: "cost", Profile: engine.Profile8B}, singles(0, answered(1, 1)))
	if err != nil {
		t.Fatal(err)
	}
	v, n := s.engines.servers[0], s.gate.(*product).node
	v.Submit(0, engine.Request{ID: 1, PromptTokens: 20_000, OutputTokens: 1000})
	var now time.Duration
	for v.Stats().Started.Prompt == 0 && now < time.Minute {
		now += time.Millisecond
		v.Advance(now, v.emit)
	}
	if got := n.readMetrics(v); !got.CountsPrefill || got.ComputedTokens != 20_000 || !got.PromptsFillSteps {
		t.Errorf("after a prompt of 20,000 tokens: %+v", got)
	}
	v.Advance(now+time.Second, v.emit)
	if got := n.readMetrics(v); got.ComputedTokens != 0 || got.PromptsFillSteps {
		t.Errorf("after a second of decoding: %+v", got)
	}
}
