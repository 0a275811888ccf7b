package router

import (
	"testing"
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
