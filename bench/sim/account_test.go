package sim

import (
	"flag"
	"fmt"
	"math"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/ticket"
)

var (
	accountSeed  = flag.Uint64("account-seed", 7001, "seed of TestStudyAccountAgreesWithTruth")
	accountNodes = flag.Int("account-nodes", 3, "nodes of that study")
)

// auditor wraps the product's gateway. At each routing decision it inspects all engines, and sums
// up the true causes of cache misses (truth) next to the router's own accounting (told).
type auditor struct {
	gateway
	sim *simulation
	// computed models an infinite cache. It holds the time at which each unit was last computed or
	// hit, or -1 if the unit has only been sent.
	computed map[uint64]time.Duration
	running  []*engine.Engine
	stopped  []stoppedEngine
	reaches  map[*job]trueReach

	truth, told ticket.Account
}

// stoppedEngine is an engine as it was when it stopped.
type stoppedEngine struct {
	*engine.Engine
	at time.Duration
}

// trueReach is how many leading units of a prompt were cached when it was routed: on the chosen
// engine, on any eligible engine, on a stopped engine, and in the infinite cache.
type trueReach struct{ here, eligible, gone, seen int }

func newAuditor(s *simulation) *auditor {
	a := &auditor{gateway: s.gate, sim: s, computed: make(map[uint64]time.Duration), reaches: make(map[*job]trueReach)}
	for _, v := range s.engines.servers {
		a.running = append(a.running, v.Engine)
	}
	return a
}

func (a *auditor) route(j *job, then decided) {
	a.gateway.route(j, func(backend int, ticket any) {
		a.reaches[j] = a.reachOf(j, backend)
		then(backend, ticket)
	})
}

func (a *auditor) reachOf(j *job, backend int) (r trueReach) {
	names := j.request.Names[:(j.request.PromptTokens-1)/trace.UnitTokens] // the last token is always computed
	layout := a.sim.cfg.layout()
	r.seen = layout.unitsOf(a.send(j.request.Names, len(names)) * trace.UnitTokens / layout.blockTokens()) // a hit ends on a block boundary
	if first, isRetry := a.reaches[j]; isRetry {
		r.seen = first.seen
	}
	for _, v := range a.sim.engines.servers {
		switch held := a.heldBy(v, names); {
		case v.number == backend:
			r.here = held
		case v.up:
			r.eligible = max(r.eligible, held)
		}
	}
	for _, e := range a.stopped {
		if held := min(layout.unitsOf(e.Cached(layout.blockNames(names))), r.seen); held > 0 && a.computed[names[held-1]] <= e.at {
			r.gone = max(r.gone, held)
		}
	}
	return r
}

// send adds a prompt to the infinite cache, and returns how many of its leading units were already
// there, up to most.
func (a *auditor) send(names []uint64, most int) (seen int) {
	for i, name := range names {
		if _, known := a.computed[name]; !known {
			a.computed[name] = -1
		} else if i == seen {
			seen++
		}
	}
	return min(seen, most)
}

// heldBy counts the leading units that an engine has cached, or is about to compute for another
// request.
func (a *auditor) heldBy(v *server, names []uint64) int {
	held := v.Cached(names)
	if a.sim.cfg.Slots > 0 { // slots share nothing while they are busy
		return held
	}
	for _, other := range v.live {
		for theirs := other.request.Names; other.firstToken == 0 && held < min(len(names), len(theirs)) && names[held] == theirs[held]; {
			held++
		}
	}
	return held
}

func (a *auditor) compute(names []uint64) {
	for _, name := range names {
		a.computed[name] = a.sim.loop.now
	}
}

func (a *auditor) begin(j *job) {
	a.compute(j.request.Names)
	a.gateway.begin(j)
}

func (a *auditor) end(j *job) {
	ticket := j.ticket.(*ticket.Ticket)
	a.gateway.end(j)
	if !j.answered {
		return
	}
	if a.sim.cfg.Layout == FullAttention { // other layouts leave no checkpoint in a response, however large the cache is
		a.compute(j.request.Answer)
	}
	addAccount(&a.told, ticket.Account(int64(j.request.PromptTokens), int64(j.reported), 0))
	addAccount(&a.truth, a.reaches[j].account(j))
	delete(a.reaches, j)
}

func (a *auditor) lost(backend int) {
	if fresh := a.sim.engines.servers[backend].Engine; fresh != a.running[backend] {
		a.stopped = append(a.stopped, stoppedEngine{a.running[backend], a.sim.loop.now})
		a.running[backend] = fresh
	}
	a.gateway.lost(backend)
}

func (r trueReach) account(j *job) ticket.Account {
	at := j.cached
	upTo := func(units int) int64 {
		from := at
		at = max(at, min(units, r.seen)*trace.UnitTokens)
		return int64(at - from)
	}
	a := ticket.Account{Cached: int64(j.cached), Evicted: upTo(r.here), Elsewhere: upTo(r.eligible), Lost: upTo(r.gone)}
	a.Evicted += upTo(r.seen)
	a.New = int64(j.request.PromptTokens - at)
	return a
}

func addAccount(sum *ticket.Account, a ticket.Account) {
	sum.Cached += a.Cached
	sum.New += a.New
	sum.Evicted += a.Evicted
	sum.Elsewhere += a.Elsewhere
	sum.Lost += a.Lost
}

// points are percentages of all prompt tokens.
type points struct{ allows, evicted, elsewhere, lost float64 }

func pointsOf(a ticket.Account) points {
	percent := func(tokens int64) float64 { return 100 * float64(tokens) / float64(a.Cached+a.New+a.Missed()) }
	return points{percent(a.Cached + a.Missed()), percent(a.Evicted), percent(a.Elsewhere), percent(a.Lost)}
}

// audit replays a trace, and fails the test if the router's accounting of cache misses is off by
// more than tolerance percentage points. It returns the true figures.
func audit(t *testing.T, cfg Config, tr *trace.Trace, tolerance float64) points {
	t.Helper()
	cfg.Policy = "cost"
	s, err := newSimulation(cfg, tr)
	if err != nil {
		t.Fatal(err)
	}
	a := newAuditor(s)
	s.gate = a
	if err := s.play(t.Context()); err != nil {
		t.Fatal(err)
	}
	truth, told := pointsOf(a.truth), pointsOf(a.told)
	if cfg.Layout != FullAttention { // the auditor can't distinguish an eviction from a missing checkpoint, which the router counts as lost
		told.evicted += told.lost - truth.lost
		told.lost = truth.lost
	}
	line, worst := "", 0.0
	for _, part := range []struct {
		name        string
		truth, told float64
	}{
		{"allows", truth.allows, told.allows},
		{"evicted", truth.evicted, told.evicted},
		{"elsewhere", truth.elsewhere, told.elsewhere},
		{"lost", truth.lost, told.lost},
	} {
		line += fmt.Sprintf("%s %4.1f %+.1f  ", part.name, part.truth, part.told-part.truth)
		worst = max(worst, math.Abs(part.told-part.truth))
	}
	t.Log("truth and error:", line)
	if !(worst <= tolerance) {
		t.Errorf("the account is off by %.1f points, want %v at most", worst, tolerance)
	}
	return truth
}

// fleetOf returns the configuration for engines of the 8B profile with the given cache size.
func fleetOf(t *testing.T, backends, cacheTokens int, seed uint64) Config {
	profile, err := engine.ProfileNamed("8b")
	if err != nil {
		t.Fatal(err)
	}
	profile.KVTokens = cacheTokens
	return Config{Backends: backends, Profile: profile, Seed: seed, Delay: 250 * time.Microsecond}
}

// restarts returns n restarts that cycle through the backends.
func restarts(n, backends int, every time.Duration) (list []Disturbance) {
	for i := range n {
		list = append(list, Disturbance{At: time.Duration(i+1) * every, Kind: RestartBackend, Target: i % backends, Down: every / 4})
	}
	return list
}

func TestAccountAgreesWithTruth(t *testing.T) {
	longtest.SkipIfShort(t)
	chats := trace.Tenants(trace.TenantOptions{Seed: 5, Tenants: 30, SystemTokens: 4000, Rate: 3, Duration: 90 * time.Second, Think: 10 * time.Second})
	for _, nodes := range []int{1, 3} {
		cfg := fleetOf(t, 4, 60_000, 5)
		cfg.Nodes = nodes
		cfg.Disturb = restarts(8, cfg.Backends, 12*time.Second)
		if truth := audit(t, cfg, chats, 2); min(truth.evicted, truth.elsewhere, truth.lost) <= 2 {
			t.Errorf("%d nodes: a cause of %+v is within the tolerance, so the run proves nothing of it", nodes, truth)
		}
	}
}

// Shared prompts stay in idle slots of other servers until a burst fills all slots and overwrites
// the conversations.
func TestAccountAgreesWithTruthOnSlots(t *testing.T) {
	longtest.SkipIfShort(t)
	chats := trace.TenantOptions{Seed: 5, Tenants: 20, SystemTokens: 8000, Rate: 3, Duration: 100 * time.Second}
	burst := trace.BurstOptions{Background: chats, At: time.Minute, Over: 2 * time.Second, Requests: 200, PrefixTokens: 12_000, QuestionTokens: 200, OutputTokens: 200}
	cfg := fleetOf(t, 8, 2_000_000, 5)
	cfg.Nodes = 3
	cfg.Slots = 4
	if truth := audit(t, cfg, trace.Burst(burst), 2); truth.elsewhere <= 2 {
		t.Errorf("elsewhere of %+v is within the tolerance, so the run proves nothing of it", truth)
	}
}

// auditedLoad is a workload of the study, with a large and a small cache size in tokens.
type auditedLoad struct {
	name         string
	trace        *trace.Trace
	backends     int
	roomy, small int
	restarts     int
	restartEvery time.Duration
}

func auditedLoads(t *testing.T, seed uint64) []auditedLoad {
	open := func(name string, o trace.Options) *trace.Trace {
		o.Seed = seed
		tr, err := trace.Open("trace/testdata/"+name+".jsonl.gz", o)
		if err != nil {
			t.Fatal(err)
		}
		return tr
	}
	chats := trace.TenantOptions{Seed: seed, Tenants: 20, SystemTokens: 8000, Rate: 3, Duration: 3 * time.Minute}
	burst := trace.BurstOptions{Background: chats, At: time.Minute, Over: 2 * time.Second, Requests: 200, PrefixTokens: 12_000, QuestionTokens: 200, OutputTokens: 200}
	rollouts := trace.RolloutBatch
	rollouts.Seed = seed
	// These chats have few tokens. In 20 minutes of them, chance alone moves the error by a point.
	shortChats := trace.LongSessionOptions{Seed: seed, Sessions: 1800, Over: 2 * time.Hour, ContextTokens: 18, Turns: 4, Think: 30 * time.Second, QuestionTokens: 50, AnswerTokens: 500}
	return []auditedLoad{
		{"agents", open("agent_sessions", trace.Options{Limit: 2000, Lanes: 24, MaxThink: 20 * time.Minute}), 4, 3_000_000, 300_000, 12, 10 * time.Minute},
		{"mooncake", open("mooncake_conversation", trace.Options{Limit: 4000}), 8, 5_000_000, 300_000, 12, 100 * time.Second},
		{"tenants", trace.Tenants(chats), 8, 2_000_000, 50_000, 12, 20 * time.Second},
		{"burst", trace.Burst(burst), 8, 2_000_000, 40_000, 12, 20 * time.Second},
		{"rollouts", trace.Rollouts(rollouts), 8, 2_000_000, 60_000, 12, 10 * time.Second},
		{"short-chats", trace.LongSessions(shortChats), 4, 2_000_000, 10_000, 72, 100 * time.Second},
	}
}

func TestStudyAccountAgreesWithTruth(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	t.Logf("seed %d", *accountSeed)
	for _, load := range auditedLoads(t, *accountSeed) {
		restarting := func(c *Config) { c.Disturb = restarts(load.restarts, load.backends, load.restartEvery) }
		for _, engines := range []struct {
			name        string
			cacheTokens int
			edit        func(*Config)
			tolerance   float64
		}{
			{"roomy", load.roomy, func(*Config) {}, 2},
			{"small", load.small, func(*Config) {}, 2},
			{"roomy-restarts", load.roomy, restarting, 2},
			{"small-restarts", load.small, restarting, 2},
			{"slots", load.roomy, func(c *Config) { c.Slots = 4 }, 5},
			{"linear", load.roomy, func(c *Config) { c.Layout = LinearAttention }, 5},
			{"window", load.roomy, func(c *Config) { c.Layout = SlidingWindow }, 5},
		} {
			t.Run(load.name+"/"+engines.name, func(t *testing.T) {
				cfg := fleetOf(t, load.backends, engines.cacheTokens, *accountSeed)
				cfg.Nodes = *accountNodes
				engines.edit(&cfg)
				audit(t, cfg, load.trace, engines.tolerance)
			})
		}
	}
}
