package study

import (
	"fmt"
	"time"

	"kvca/bench/engine"
	"kvca/bench/sim"
	"kvca/router"
)

// setup is one simulation, except for the seed.
type setup struct {
	sim.Config
	workload string
	// rate is the speed-up of a recorded trace, the sessions per second of a generated one, or the
	// concurrent sessions of a closed loop.
	rate float64
	// limit is of requests, in whole sessions; 0 is all of the workload's.
	limit int
	// draw numbers the applications of the workload "random", and answerTokensPerS is how much they ask for.
	draw             uint64
	answerTokensPerS float64
	oneSeed          bool
}

func (s setup) String() string {
	return fmt.Sprintf("%s %s at %.3g", s.workload, s.Profile.Name, s.rate)
}

// place is a workload on a profile of engine.
type place struct{ workload, profile string }

// saturates is the rate of a place at which the default policy's mean TTFT is five
// times that of a nearly idle fleet, on eight backends. Compare several loads to find
// it anew. A workload of tenants is some 1,800 conversations however fast they begin; their
// clients' think times bound how hard it can press, so its crossing is less steep.
var saturates = map[place]float64{
	{"conversation", "8b"}:  2.7,
	{"conversation", "32b"}: 1.5,
	{"conversation", "70b"}: 1.44,
	{"agent", "8b"}:         58,
	{"agent", "32b"}:        37,
	{"agent", "70b"}:        56,
	{"tenants-1", "8b"}:     500,
	{"tenants-20", "8b"}:    250,
	{"tenants-20", "32b"}:   90,
	{"tenants-20", "70b"}:   72,
	{"tenants-200", "70b"}:  42,
	{"tenants-1000", "70b"}: 14,
	{"tenants-50", "32b"}:   105,
}

// usualLoad is the share of the saturating rate at which policies are compared.
const usualLoad = 0.8

// at is the default policy on one node and eight backends, at a share of the saturating rate.
// Recorded traces are cut to save time. Generated ones are not, since fewer requests would put less
// pressure on the caches.
func (p place) at(load float64) setup {
	return p.play(load*saturates[p], map[string]int{"agent": 4000, "conversation": 5000}[p.workload])
}

// play is the same fleet at any rate.
func (p place) play(rate float64, limit int) setup {
	profile, _ := engine.ProfileNamed(p.profile) // the simulator refuses an empty profile
	return setup{
		Config:   sim.Config{Policy: "cost", Nodes: 1, Backends: 8, Profile: profile, Router: router.DefaultConfig()},
		workload: p.workload, rate: rate, limit: limit,
	}
}

func (s setup) with(edits ...func(*setup)) setup {
	for _, edit := range edits {
		edit(&s)
	}
	return s
}

func policy(name string) func(*setup) { return func(s *setup) { s.Policy = name } }
func limit(requests int) func(*setup) { return func(s *setup) { s.limit = requests } }

func oneSeed(s *setup)    { s.oneSeed = true }
func kvEvents(s *setup)   { s.Precise = true }
func eightNodes(s *setup) { s.Nodes, s.Delay = 8, time.Millisecond }

// slowFlush sets the flush interval that the promises assume. The product's default is shorter.
func slowFlush(s *setup) { s.News = 50 * time.Millisecond }
