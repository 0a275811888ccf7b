package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"kvca/bench/sim/rival"
	"kvca/bench/sim/trace"
)

// rivals is a gateway whose nodes route by a model of another router.
type rivals struct {
	sim   *simulation
	fleet *rival.Fleet
}

// Engines with a CPU tier have full attention, so their blocks are the units that rivals ask for.
var _ rival.TieredEngine = (*server)(nil)

// scrape is how often a rival may poll the engines and exchange state between its nodes.
const scrape = 50 * time.Millisecond

func newRivals(s *simulation) (*rivals, error) {
	list := make([]rival.Engine, len(s.engines.servers))
	internals := make([]rival.Internals, len(list))
	for i, v := range s.engines.servers {
		list[i] = v
		internals[i] = rival.Internals{Profile: s.cfg.profileOf(i), Steps: v.steps}
		internals[i].Profile.MaxSeqs = cmp.Or(s.cfg.Slots, s.cfg.Profile.MaxSeqs)
	}
	fleet, err := rival.New(s.cfg.Policy, rival.Config{
		Engines: list, Internals: internals, Gateways: s.cfg.Nodes, Sharing: s.cfg.Sharing,
		Delay: s.cfg.Delay, UnitTokens: trace.UnitTokens, Rand: s.newRand(chanceRivals).Uint64,
		PrefillRate: ratio(1, s.cfg.Profile.PerPromptToken.Seconds()), CacheTokens: s.cfg.rivalCacheTokens(),
		SharedTier: s.cfg.SharedTierRate > 0, AffinityTokens: s.cfg.RivalAffinityTokens,
	})
	if err != nil {
		return nil, fmt.Errorf("make rival: %w", err)
	}
	s.loop.every(scrape, func() {
		fleet.Tick(s.loop.now)
		fleet.Release(s.loop.now)
	})
	return &rivals{sim: s, fleet: fleet}, nil
}

// rivalCacheTokens is the size of a cache as an operator would give it to a rival, a CPU tier
// included. It is 0 for engines with slots, which have no such size.
func (c *Config) rivalCacheTokens() int {
	if c.Slots > 0 {
		return 0
	}
	return cmp.Or(c.RivalCacheTokens, int(float64(c.Profile.KVTokens)*max(c.CPUTier, 1)))
}

func (r *rivals) route(j *job, decided decided) {
	request := &rival.Request{
		ID: j.number, Session: j.session.number, Names: j.request.Names,
		PromptTokens: j.request.PromptTokens, OutputTokens: j.request.OutputTokens,
	}
	// j.leg is incremented whenever the job changes course. Admit calls back at once, unless the
	// rival has a queue. In that case a later Release calls back.
	leg := j.leg
	r.fleet.Admit(j.node, request, r.sim.loop.now, func() {
		if j.leg != leg { // its node was killed while it waited
			return
		}
		t := r.fleet.Route(j.node, request, r.sim.loop.now)
		decided(t.Backend, t)
	})
}

func (r *rivals) begin(j *job) {
	j.ticket.(*rival.Ticket).Begin(r.sim.loop.now)
	r.fleet.Release(r.sim.loop.now)
}

func (r *rivals) end(j *job) {
	j.ticket.(*rival.Ticket).End(r.sim.loop.now)
	r.fleet.Release(r.sim.loop.now)
}

func (r *rivals) lost(backend int)    { r.fleet.Remove(backend) }
func (r *rivals) back(backend int)    { r.fleet.Restore(backend) }
func (r *rivals) removed(backend int) { r.fleet.Remove(backend) }
func (r *rivals) added(backend int)   { r.fleet.Restore(backend) }

// Killing a rival's node only disconnects its clients. Its state is still there when it comes back.
func (r *rivals) killed(int)                  {}
func (r *rivals) started(_ int, ready func()) { ready() }

func (r *rivals) report(*Result) {}
func (r *rivals) close()         {}

// thunderAgent is a gateway with ThunderAgent's scheduling rule, and one scheduler for all nodes.
// It is given each cache's full size, including a CPU tier, and is notified when an agent ends.
type thunderAgent struct {
	sim  *simulation
	rule rival.ThunderAgent
}

func newThunderAgent(s *simulation) *thunderAgent {
	t := &thunderAgent{sim: s}
	t.rule.Capacity = make([]int, s.cfg.Backends)
	for backend := range s.cfg.Backends {
		t.back(backend)
	}
	s.loop.every(rival.ThunderAgentInterval, t.rule.Schedule)
	return t
}

// programOf returns the ID of a request's agent or conversation.
func programOf(j *job) uint64 { return cmp.Or(j.request.Agent, j.session.number) }

func (t *thunderAgent) route(j *job, decided decided) {
	s, sent := t.sim, false
	began := s.loop.now
	t.rule.Begin(programOf(j), j.request.PromptTokens, func(worker int) {
		sent = true
		if s.loop.now > began {
			s.figures.held.add((s.loop.now - began).Seconds())
		}
		decided(worker, nil)
	})
	if sent {
		return
	}
	s.loop.after(cmp.Or(max(s.cfg.SessionWait, 0), rival.ThunderAgentWait), func() {
		if !sent {
			t.rule.ForceResume(programOf(j))
		}
	})
}

func (t *thunderAgent) end(j *job) {
	r := j.request
	goesOn := slices.ContainsFunc(j.session.Requests[j.index+1:], func(later trace.Request) bool { return later.Agent == r.Agent })
	t.rule.End(programOf(j), r.PromptTokens+r.OutputTokens, !goesOn)
}

func (t *thunderAgent) back(backend int) {
	cfg := &t.sim.cfg
	t.rule.Capacity[backend] = int(float64(cfg.Profile.KVTokens) * max(cfg.CPUTier, 1))
}

func (t *thunderAgent) lost(backend int)    { t.rule.Capacity[backend] = 0 }
func (t *thunderAgent) removed(backend int) { t.lost(backend) }
func (t *thunderAgent) added(backend int)   { t.back(backend) }

func (*thunderAgent) begin(*job)                  {}
func (*thunderAgent) killed(int)                  {}
func (*thunderAgent) started(_ int, ready func()) { ready() }
func (*thunderAgent) report(*Result)              {}
func (*thunderAgent) close()                      {}
