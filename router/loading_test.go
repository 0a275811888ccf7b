package router

import (
	"testing"

	"kvca/router/internal/estimate"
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

func TestLoadSpendsTheTimeThatRequestsHaveLost(t *testing.T) {
	g := newRig(t, 3, nil)
	empty := slotCache(1)
	empty.Loaded = Sourced[[]string]{nil, FromEngine}
	g.describeAll(empty)
	g.members[0].Describe(slotCache(1))
	g.members[0].SetBypass(2)
	loaded := "a"
	for user := 0; loaded == "a" && user < 10; user++ {
		loaded = g.serve(newChat(user, "system").next())
	}
	d, err := g.Explain(newChat(99, "system").next(), g.members)
	if err != nil || loaded == "a" {
		t.Fatalf("no second server has loaded the model: %v", err)
	}
	for _, c := range d.Candidates {
		if whole := defaultLoadSeconds * estimate.DefaultPrefillRate; c.Backend != "a" && c.Backend != loaded && float64(c.Cost) < whole {
			t.Errorf("the third server costs %v, want at least a whole load, %v", c.Cost, whole)
		}
	}
}
