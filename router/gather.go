package router

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"kvca/internal/pace"
	"kvca/state/cbr"
)

// maxMoveSeconds is the prefill up to which a conversation gives up its cache to join the others of its priority.
const maxMoveSeconds = 0.25

func (m *model) bytesWorthKeeping() int64 { return int64(maxMoveSeconds * m.prefillSpeed().Value) }

// gathering keeps a stream on the engines of its priority, while lower priorities have work. See pace.Gather.
type gathering struct {
	candidates []pace.Candidate
	// These are for ledger.PriorityWork.
	percent int64
	pause   time.Duration
	keeping []pace.Candidate // those on which the pause holds
}

// unknownPace is the state of a backend without a reading.
var unknownPace pace.State

// gather denies a granted stream the backends that are left to lower priorities. Those of the node's zone gather by themselves.
func (g *gathering) gather(q *selection) {
	g.percent = 100
	g.keeping = nil
	if q.req.Grant == nil || q.req.Pin != nil || !q.req.isPaced() || !q.router.isAuto() {
		return
	}
	hasOwnZone := slices.ContainsFunc(q.states, func(f backendState) bool { return !f.remote })
	g.candidates = g.candidates[:0]
	for i, b := range q.eligible {
		if !hasOwnZone || !q.states[i].remote {
			g.candidates = append(g.candidates, pace.Candidate{State: cmp.Or(b.capacity.account.pace.state.Load(), &unknownPace), Key: b.capacity.key, Ref: i})
		}
	}
	m := q.router.models.get(q.req.Model)
	g.pause = m.pauses.longest(q.now)
	split := pace.Gather(g.candidates, pace.Stream{Level: pace.Level(q.req.Rank), Goal: q.req.eventGoal(q.eligible[0]), Pause: g.pause})
	if split.Needed == len(g.candidates) && split.Overloaded == 0 {
		return
	}
	g.percent = int64(max(100*split.Needed/len(g.candidates), 1))
	g.keeping = g.candidates[:split.Keeping]
	g.denyOthers(q, m, g.withRoom(q, split.Overloaded, split.Needed))
}

// pauseOn returns for how long b is to keep the stream's conversation.
func (g *gathering) pauseOn(b *Backend) time.Duration {
	if slices.ContainsFunc(g.keeping, func(c pace.Candidate) bool { return c.Key == b.capacity.key }) {
		return g.pause
	}
	return 0
}

// withRoom returns the eligible backends among a range of the candidates on which the request starts at once. If there is none,
// it returns the first such one of all, or nothing.
func (g *gathering) withRoom(q *selection, from, to int) (chosen []int) {
	startsAtOnce := func(c pace.Candidate) bool {
		if q.states[c.Ref].full {
			return false
		}
		e := q.router.readRoom(q.eligible[c.Ref])
		return !e.isSilent && e.StartsAtOnce(q.novel(q.held[c.Ref]))
	}
	for _, c := range g.candidates[from:to] {
		if startsAtOnce(c) {
			chosen = append(chosen, c.Ref)
		}
	}
	if len(chosen) > 0 {
		return chosen
	}
	if i := slices.IndexFunc(g.candidates, startsAtOnce); i >= 0 {
		return []int{g.candidates[i].Ref}
	}
	return nil
}

// denyOthers leaves the chosen backends, and those that have much more of the prompt or have the model loaded.
func (g *gathering) denyOthers(q *selection, m *model, chosen []int) {
	if !slices.ContainsFunc(chosen, func(i int) bool { return q.eligible[i].hasLoaded(q.req.Model) }) {
		return
	}
	var held int64
	for _, i := range chosen {
		held = max(held, q.held[i])
	}
	held += m.bytesWorthKeeping()
	for i := range q.states {
		if f := &q.states[i]; !f.full && q.held[i] <= held && !slices.Contains(chosen, i) {
			f.full = true
			f.isLeftToLower = true
			q.withFreeSlot--
		}
	}
}

// modelPauses is pace.Pauses behind a lock.
type modelPauses struct {
	mu     sync.Mutex
	pauses pace.Pauses
}

func (p *modelPauses) longest(now time.Duration) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.pauses.Longest(now)
}

// learnPause counts a booked stream if it continues a long conversation.
func (m *model) learnPause(q *selection) {
	if q.phase != cbr.FollowUp {
		return
	}
	p, long := &m.pauses, m.bytesWorthKeeping()
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case q.longest-q.shared > long:
		p.pauses.AddHit(q.walk.Idle, q.now)
	case q.novel(q.longest) > long && q.mark.bytes == 0:
		p.pauses.AddMiss(q.now)
	}
}
