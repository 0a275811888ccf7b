package limit_test

import (
	"testing"

	"kvca/router"
	"kvca/router/internal/routertest"
	"kvca/state/cbr"
)

func TestSlotsOfABackend(t *testing.T) {
	for name, c := range map[string]struct {
		told  router.Sourced[int]
		speed float64
		want  int
	}{
		"by its weight":          {speed: 2, want: 16},
		"a part counts as whole": {speed: 0.01, want: 1},
		"configured lower":       {router.Count(2, router.FromConfig), 2, 2},
		"configured higher":      {router.Count(20, router.FromConfig), 1, 20},
		"the engine has fewer":   {router.Count(4, router.FromEngine), 1, 4},
		"the engine has more":    {router.Count(40, router.FromEngine), 1, 8},
		"assumed":                {router.Count(1, router.FromDefault), 1, 8},
	} {
		g := routertest.New(t, 1, nil)
		b := g.Members[0]
		b.Describe(router.Capacity{Slots: c.told})
		b.SetSpeed(c.speed)
		for range 5 {
			b.SetQueue(3, 1) // a learned number limits nothing
		}
		if slots, _ := g.Slots(g.Members, 8); slots != c.want {
			t.Errorf("%s: %d slots, want %d", name, slots, c.want)
		}
	}
}

func TestEveryPolicyFillsEachSlotOnce(t *testing.T) {
	for _, policy := range router.PolicyNames() {
		g := routertest.New(t, 3, func(c *router.Config) { c.Policy = policy })
		g.SetMaxActive(2)
		g.Members[2].SetBypass(40)
		for range 4 {
			defer g.MustRoute(routertest.NeedingSlot(routertest.Text(1, 40000))).Close()
		}
		if a, b := g.Active(g.Members[0]), g.Active(g.Members[1]); a != 2 || b != 2 {
			t.Errorf("%s: %d and %d requests, want 2 each", policy, a, b)
		}
		if full := g.FullError(routertest.NeedingSlot("hi")); full == nil || full.Backend != nil {
			t.Errorf("%s: a further request got %v, want a wait for any slot", policy, full)
		}
		if full := g.FullError(routertest.Request(cbr.Bootstrap, "hi")); full != nil {
			t.Errorf("%s: a request that needs no slot got %v", policy, full)
		}
	}
}

func TestRequestWaitsForItsCacheWhileThatIsSooner(t *testing.T) {
	for name, c := range map[string]struct {
		waiters                    int
		mayWait, othersWait, waits bool
	}{
		"the next slot is its own":    {mayWait: true, waits: true},
		"it has waited before":        {},
		"too many wait there":         {waiters: 8, mayWait: true},
		"others take the free slot":   {waiters: 8, mayWait: true, othersWait: true, waits: true},
		"far too many, beside others": {waiters: 1000, mayWait: true, othersWait: true},
	} {
		g := routertest.New(t, 2, nil)
		g.SetMaxActive(1)
		running := g.MustRoute(routertest.NeedingSlot(routertest.Text(1, 160000)))
		running.Begin()
		running.Backend.AddWaiters(c.waiters)
		req := routertest.NeedingSlot(routertest.Text(1, 160000))
		req.MayWait, req.OthersWait = c.mayWait, c.othersWait
		full := g.FullError(req)
		if (full != nil) != c.waits || c.waits && (full.Backend != running.Backend || full.Saves <= 0) {
			t.Errorf("%s: got %+v, want a wait for its backend: %v", name, full, c.waits)
		}
		running.Close()
	}
}
