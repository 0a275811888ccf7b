package policy_test

import (
	"testing"

	"kvca/router"
	"kvca/router/internal/estimate"
	"kvca/router/internal/fleet"
	"kvca/router/internal/policy"
	"kvca/router/internal/routertest"
)

func TestRequestWithoutWorkNeitherPaysForNorCountsAsALoad(t *testing.T) {
	g := routertest.New(t, 1, nil)
	capacity := routertest.SlotCache(1)
	capacity.Loaded = router.Sourced[[]string]{Value: []string{"other"}, From: router.FromEngine}
	g.DescribeAll(capacity)
	show := &router.Request{Model: "m", Work: router.WorkNone}
	d, err := g.Explain(show, g.Members)
	if err != nil || d.Candidates[0].Cost > 1000 {
		t.Errorf("decision %v, error %v: want no cost for loading", &d, err)
	}
	g.Serve(show)
	if fleet.HasLoaded(g.Members[0], "m") {
		t.Error("the model counts as loaded")
	}
}

func TestLoadSpendsTheTimeThatRequestsHaveLost(t *testing.T) {
	g := routertest.New(t, 3, nil)
	empty := routertest.SlotCache(1)
	empty.Loaded = router.Sourced[[]string]{Value: nil, From: router.FromEngine}
	g.DescribeAll(empty)
	g.Members[0].Describe(routertest.SlotCache(1))
	g.Members[0].SetBypass(2)
	loaded := "a"
	for user := 0; loaded == "a" && user < 10; user++ {
		loaded = g.Serve(routertest.NewChat(user, "system").Next())
	}
	d, err := g.Explain(routertest.NewChat(99, "system").Next(), g.Members)
	if err != nil || loaded == "a" {
		t.Fatalf("no second server has loaded the model: %v", err)
	}
	for _, c := range d.Candidates {
		if whole := policy.DefaultLoadSeconds * estimate.DefaultPrefillRate; c.Backend != "a" && c.Backend != loaded && float64(c.Cost) < whole {
			t.Errorf("the third server costs %v, want at least a whole load, %v", c.Cost, whole)
		}
	}
}
