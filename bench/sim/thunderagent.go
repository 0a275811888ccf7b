package sim

import (
	"cmp"
	"slices"

	"kvca/bench/rival"
	"kvca/bench/trace"
)

// thunderAgent is the rule of that name, with one scheduler for all nodes. It is told each cache's whole
// size, a CPU tier included, and the end of each agent.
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

// programOf names the agent or the conversation of a request.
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
	s.loop.after(cmp.Or(s.cfg.SessionWait, rival.ThunderAgentWait), func() {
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
