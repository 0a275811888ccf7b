package backendstats

import (
	"slices"
	"testing"
	"time"

	"kvca/proxy/backend/upstream"
	"kvca/proxy/status/observe"
	"kvca/proxy/status/tokentime"
	"kvca/router/plan"
)

// answer returns a streamed response of the backend "a" to a prompt of 1,000 tokens.
func answer(cached int64, firstToken time.Duration) *Request {
	return &Request{Answered: true, Later: tokentime.Later{Tokens: 9, Took: time.Second - firstToken}, Record: &observe.Record{
		Decision: &plan.Decision{Backend: "a"}, Attempts: 1, Streamed: true, FirstByte: firstToken, Duration: time.Second,
		PromptTokens: 1000, CachedTokens: cached, OutputTokens: 10,
	}}
}

func figuresOf(t *Tracker, id string) Figures {
	minute, _ := t.LastMinute()
	tally := minute[id]
	return tally.Figures()
}

func TestLastMinuteCoversAllNodes(t *testing.T) {
	own, peer := NewTracker(), NewTracker()
	own.CountRequest(answer(1000, 100*time.Millisecond))
	peer.CountRequest(answer(0, 300*time.Millisecond))
	peer.CountError("a", upstream.BadStatus)
	own.SetPeers(map[string][]byte{
		"peer": peer.Report(nil, Lag{}, NodeFaults{}), "idle": NewTracker().Report(nil, Lag{}, NodeFaults{}), "silent": nil, "earlier": []byte(`{"seconds":{},"over_s":0}`),
		"later": []byte(`{"backends":{"b":[2,-5,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,7]}}`),
	})
	if f := figuresOf(own, "a"); f.Answers != 2 || f.Errors != 1 || *f.CachedShare != 0.5 || *f.TTFT != 200 {
		t.Errorf("a has %+v", f)
	}
	if f := figuresOf(own, "b"); f != (Figures{Answers: 2}) {
		t.Errorf("b has %+v", f)
	}
	if minute, missing := own.LastMinute(); !slices.Equal(missing, []string{"earlier", "silent"}) || minute["a"][Slices] != 1 {
		t.Errorf("%v are missing, and a has %v", missing, minute["a"])
	}
}

func TestASplitRequestsPromptCountsForItsPrefillEngine(t *testing.T) {
	tracker, r := NewTracker(), answer(500, 100*time.Millisecond)
	r.Decision.Prefill = "p"
	r.Prefill = 80 * time.Millisecond
	tracker.CountRequest(r)
	prefill, decode := figuresOf(tracker, "p"), figuresOf(tracker, "a")
	if *prefill.CachedShare != 0.5 || *prefill.TTFT != 80 || prefill.TPOT != nil || decode.CachedShare != nil || decode.TTFT != nil || *decode.TPOT != 100 {
		t.Errorf("prefill %+v, decode %+v", prefill, decode)
	}
}
