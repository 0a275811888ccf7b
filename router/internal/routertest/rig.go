// Package routertest has a whole router in virtual time, for the tests of its stages.
package routertest

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"kvca/router"
	"kvca/router/internal/fleet"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/ledger"
	"kvca/state/session"
)

// Rig is a router with its real ledger and block map, in virtual time.
type Rig struct {
	testing.TB
	*router.Router
	Config  router.Config
	Fleet   *fleet.Fleet // nil without backends
	Clock   time.Duration
	Ledger  *ledger.Ledger
	Blocks  *blockmap.Map
	Members []*router.Backend
	Random  *rand.Rand
}

// New returns a rig with so many available backends. edit may change the default configuration, or be nil.
// The test fails if it leaves load behind.
func New(t testing.TB, backends int, edit func(*router.Config)) *Rig {
	t.Helper()
	return NewOnLoads(t, backends, edit, func(l router.Loads) router.Loads { return l })
}

// NewOnLoads returns a rig whose router books on what wrap makes of the ledger.
func NewOnLoads(t testing.TB, backends int, edit func(*router.Config), wrap func(router.Loads) router.Loads) *Rig {
	t.Helper()
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	g := &Rig{TB: t, Ledger: ledger.New(), Random: rand.New(rand.NewPCG(seed, 1))}
	cfg := router.DefaultConfig()
	cfg.Now = func() time.Duration { return g.Clock }
	cfg.Rand = g.Random.Uint64
	cfg.Places = new(session.Places)
	if edit != nil {
		edit(&cfg)
	}
	g.Config = cfg
	var err error
	if g.Blocks, err = blockmap.New(blockmap.Config{MaxBytes: 64 << 20, TTL: 10 * time.Minute}); err != nil {
		t.Fatal(err)
	}
	if g.Router, err = router.New(cfg, wrap(router.LocalLoads(g.Ledger, "here")), g.Blocks); err != nil {
		t.Fatal(err)
	}
	for i := range backends {
		b, err := g.Add(BackendName(i))
		if err != nil {
			t.Fatal(err)
		}
		g.Fleet = fleet.Of(b)
		b.SetStanding(router.Available)
		g.Members = append(g.Members, b)
	}
	t.Cleanup(g.atRest)
	return g
}

// atRest checks that no test leaves load behind.
func (g *Rig) atRest() {
	if n := g.Ledger.Held(); n != 0 {
		g.Errorf("%d reservations leaked", n)
	}
	for _, b := range g.Members {
		if load := g.Ledger.BackendLoads(nil, []state.BackendNumber{b.Slot})[0]; load != (ledger.BackendLoad{}) {
			g.Errorf("load %+v left on %s", load, b.ID)
		}
	}
	if n := g.Blocks.Stats().Tentative; n != 0 {
		g.Errorf("%d tentative locations leaked", n)
	}
}

// Within reports whether got differs from want by at most that share of it.
func Within(got, want, share float64) bool { return math.Abs(got/want-1) <= share }

// BackendName is a, b, c, ... for the first backends.
func BackendName(i int) string {
	if i < 26 {
		return string(rune('a' + i))
	}
	return fmt.Sprintf("backend-%d", i)
}

// NewAuto returns a rig under AutoMaxActive, whose backends have 100 kB of memory.
func NewAuto(t *testing.T, backends int) *Rig {
	g := New(t, backends, nil)
	g.SetMaxActive(router.AutoMaxActive)
	for _, b := range g.Members {
		b.Describe(router.Capacity{GPUTokens: 25_000})
	}
	return g
}

// SlotCache describes an engine such as llama.cpp.
func SlotCache(slots int) router.Capacity {
	return router.Capacity{Kind: router.Sourced[router.CacheKind]{Value: router.CacheSlots, From: router.FromEngine}, Slots: router.Count(slots, router.FromEngine)}
}
