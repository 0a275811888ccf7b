package limit

import (
	"slices"
	"time"

	"kvca/internal/pace"
	"kvca/router/internal/fleet"
)

// Gathering keeps a stream on the engines of its priority, while lower priorities have work. See pace.Gather.
type Gathering struct {
	candidates []pace.Candidate
	// These are for ledger.PriorityWork.
	Percent int64
	pause   time.Duration
	keeping []pace.Candidate // those on which the pause holds
}

// gather denies a granted stream the backends that are left to lower priorities. Those of the node's zone gather by themselves.
func (l *Limits) gather() {
	g := &l.Gathering
	g.Percent = 100
	g.keeping = nil
	if l.req.Grant == nil || l.req.Pin != nil || !l.req.IsPaced() || !l.fleet.IsAuto() {
		return
	}
	hasOwnZone := slices.ContainsFunc(l.set.Facts, func(f fleet.Facts) bool { return !f.Remote })
	g.candidates = g.candidates[:0]
	for i, b := range l.set.Backends {
		if !hasOwnZone || !l.set.Facts[i].Remote {
			g.candidates = append(g.candidates, pace.Candidate{State: fleet.AccountOf(b).PaceState(), Key: fleet.GrantKey(b), Ref: i})
		}
	}
	m := l.req.Estimates
	g.pause = m.Pauses.Longest(l.req.Now)
	split := pace.Gather(g.candidates, pace.Stream{Level: pace.Level(l.req.Rank), Goal: l.req.EventGoal(l.set.Backends[0]), Pause: g.pause})
	if split.Needed == len(g.candidates) && split.Overloaded == 0 {
		return
	}
	g.Percent = int64(max(100*split.Needed/len(g.candidates), 1))
	g.keeping = g.candidates[:split.Keeping]
	l.denyOthers(m, l.withRoom(split.Overloaded, split.Needed))
}

// PauseOn returns for how long b is to keep the stream's conversation.
func (g *Gathering) PauseOn(b *fleet.Backend) time.Duration {
	if slices.ContainsFunc(g.keeping, func(c pace.Candidate) bool { return c.Key == fleet.GrantKey(b) }) {
		return g.pause
	}
	return 0
}

// withRoom returns the eligible backends among a range of the candidates on which the request starts at once. If there is none,
// it returns the first such one of all, or nothing.
func (l *Limits) withRoom(from, to int) (chosen []int) {
	g := &l.Gathering
	startsAtOnce := func(c pace.Candidate) bool {
		if l.bounds[c.Ref].Full {
			return false
		}
		e := l.fleet.ReadRoom(l.set.Backends[c.Ref])
		return !e.IsSilent && e.StartsAtOnce(l.match.NovelOn(c.Ref))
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
func (l *Limits) denyOthers(m *fleet.Model, chosen []int) {
	if !slices.ContainsFunc(chosen, func(i int) bool { return fleet.HasLoaded(l.set.Backends[i], l.req.Model) }) {
		return
	}
	var held int64
	for _, i := range chosen {
		held = max(held, l.match.Held[i])
	}
	held += m.BytesWorthKeeping()
	for i := range l.bounds {
		if f := &l.bounds[i]; !f.Full && l.match.Held[i] <= held && !slices.Contains(chosen, i) {
			f.Full = true
			f.LeftToLower = true
			l.WithRoom--
		}
	}
}
