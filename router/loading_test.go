package router

import (
	"testing"
	"time"

	"kvca/state/cbr"
)

func TestRequestWithoutWorkNeitherPaysForNorCountsAsALoad(t *testing.T) {
	g := newRig(t, 1, nil)
	capacity := slotCache(1)
	capacity.Loaded = Sourced[[]string]{[]string{"other"}, FromEngine}
	g.describeAll(capacity)
	show := &Request{Model: "m", Work: WorkNone}
	d, err := g.Explain(show, g.members)
	if err != nil || d.Candidates[0].Cost > 1000 {
		t.Errorf("decision %v, error %v: want no cost for loading", &d, err)
	}
	g.serve(show)
	if g.members[0].hasLoaded("m") {
		t.Error("the model counts as loaded")
	}
}

func TestIgnoredTimesTeachNoEstimate(t *testing.T) {
	for _, loaded := range []string{"m", "other"} {
		g := newRig(t, 1, nil)
		capacity := slotCache(1)
		capacity.Loaded = Sourced[[]string]{[]string{loaded}, FromEngine}
		g.describeAll(capacity)
		ticket := g.route(request(cbr.Bootstrap, text(1, 40_000)))
		ticket.IgnoreTimes()
		g.clock += time.Second
		ticket.Begin()
		g.clock += time.Minute
		ticket.Close()
		m := g.models.get("m")
		if m.prefill.speed().From != FromDefault || m.loading.loads.perSecond(0) != 0 || g.members[0].queue.departures.perSecond(0) != 0 {
			t.Errorf("with %s loaded, an estimate has learned", loaded)
		}
	}
}
