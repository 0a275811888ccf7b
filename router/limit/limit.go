// Package limit is the third stage of a routing decision. It finds the eligible backends that have capacity for the
// request.
//
// Without --max-active, every backend has capacity, except for a llama.cpp whose shared context is full. With
// --max-active 4, a backend that runs four requests is full. With --max-active auto, the queue's scheduler has already
// checked the capacity, and the request carries a grant that lists the allowed backends.
//
// This stage also applies gathering, which concentrates high-priority streams on a few engines so that low priorities
// can run at full speed on the others. Backends in lockstep are data-parallel ranks that run every decode step
// together, and count as one engine.
package limit

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/router/eligible"
	"kvca/router/fleet"
	"kvca/router/match"
	"kvca/router/query"
	"kvca/router/queue/pace"
	"kvca/router/queue/room"
	"kvca/router/tables"
)

// Limits says which of the eligible backends have capacity for a request.
type Limits struct {
	tables *tables.Tables
	fleet  *fleet.Fleet
	req    *query.Query
	set    *eligible.Set
	match  *match.Match

	// IsLimited says that the request needs free capacity.
	IsLimited bool
	// WithRoom counts the eligible backends that are not full. It is 0 for a pinned request.
	WithRoom  int
	Gathering Gathering
	bounds    []Bound // empty if nothing bounds the request
}

// Bound says whether a request may use one backend.
type Bound struct {
	limit       int32 // the backend's maximum number of requests, or 0 for no limit
	Full        bool  // the limit is reached, or one of the next two fields is true
	LeftToLower bool  // gathering leaves the backend to lower priorities
	isDenied    bool  // the request's grant does not list the backend
}

// New returns empty limits, which can be reused for one decision after another.
func New(t *tables.Tables, f *fleet.Fleet) Limits { return Limits{tables: t, fleet: f} }

// Read applies the request's grant, the backends' slots, and the gathering of streams.
func (l *Limits) Read(req *query.Query, set *eligible.Set, held *match.Match) {
	l.req = req
	l.set = set
	l.match = held
	l.readLimits()
	l.gather(req.Grant != nil, math.MaxInt)
	if set.Pinned() >= 0 {
		l.WithRoom = 0 // the other backends' capacity is of no use
	}
}

// ReadGathering is Read for a request that has no grant yet. It applies only the gathering of streams. It leaves a
// stream at most maxGathered engines, because the state of each must be read.
func (l *Limits) ReadGathering(req *query.Query, set *eligible.Set, held *match.Match) {
	const maxGathered = 32
	l.req = req
	l.set = set
	l.match = held
	l.IsLimited = false
	l.WithRoom = len(set.Facts)
	l.bounds = append(l.bounds[:0], make([]Bound, len(set.Facts))...)
	l.gather(true, maxGathered)
}

// readLimits bounds the backends by the request's grant, or else by the backends' slots.
func (l *Limits) readLimits() {
	l.WithRoom = len(l.set.Facts)
	most := l.fleet.MaxActive()
	l.IsLimited = l.req.NeedsSlot && (l.req.Grant != nil || most > 0 && !l.req.PrefillLeg)
	l.bounds = l.bounds[:0]
	if l.IsLimited || l.req.Grant != nil {
		l.bounds = append(l.bounds, make([]Bound, len(l.set.Facts))...)
	}
	if !l.IsLimited {
		return
	}
	for i, b := range l.set.Backends {
		f, bypass := &l.bounds[i], l.set.Facts[i].Bypass
		if l.req.Grant == nil {
			f.limit = int32(min(int64(b.AllowedModelSlots(l.req.Model, most))+l.fleet.OtherRequests(b, l.req.Model, most), fleet.MaxRunning))
		} else {
			limit, isGranted := l.req.Grant.Find(b.GrantKey())
			f.isDenied = !isGranted
			if limit > 0 {
				f.limit = int32(min(int64(limit)+bypass, fleet.MaxRunning))
			}
		}
		f.Full = f.isDenied || f.limit > 0 && l.tables.Loads.MostActive(b.Number)+bypass >= int64(f.limit)
		if f.Full {
			l.WithRoom--
		}
	}
}

// BoundOf returns the bound of the eligible backend i.
func (l *Limits) BoundOf(i int) Bound {
	if len(l.bounds) == 0 {
		return Bound{}
	}
	return l.bounds[i]
}

// LimitOf is how many requests the eligible backend i may have, 0 for any number.
func (l *Limits) LimitOf(i int) int32 { return l.BoundOf(i).limit }

// IsOffered reports whether the reservation may choose the eligible backend i. If all backends seem full, they are
// still offered, because the nodes that own their loads have more recent counts.
func (l *Limits) IsOffered(i int) bool {
	f := &l.bounds[i]
	return !f.Full || l.WithRoom == 0 && !f.isDenied
}

// Gathering keeps a stream on the engines of its priority, while lower priorities have work. See pace.Gather.
type Gathering struct {
	// candidates has one entry for each engine. Candidate.Ref is the index of the engine's first eligible backend.
	// otherRanks has the indexes of the backends in lockstep with it, by Candidate.Key.
	candidates []pace.Candidate
	otherRanks map[uint64][]int
	// Percent is the percentage of the engines on which the streams gather, and pause is how long conversations pause
	// between turns. Both are published in ledger.PriorityWork.
	Percent int64
	pause   time.Duration
	keeping []pace.Candidate // the engines that keep paused conversations cached
}

// gather marks the backends that are left to lower priorities as full for a granted stream. If any backend is in this
// node's zone, only that zone takes part. If the stream could use more than most engines, gather picks a random sample
// of that size.
func (l *Limits) gather(isGranted bool, most int) {
	g := &l.Gathering
	g.Percent = 100
	g.keeping = nil
	if !isGranted || l.req.Pin != nil || !l.req.IsPaced() || !l.fleet.IsAuto() {
		return
	}
	hasOwnZone := slices.ContainsFunc(l.set.Facts, func(f fleet.Facts) bool { return !f.Remote })
	g.candidates = g.candidates[:0]
	clear(g.otherRanks)
	for i, b := range l.set.Backends {
		if !hasOwnZone || !l.set.Facts[i].Remote {
			g.addBackend(i, b)
		}
	}
	m := l.req.Estimates
	g.pause = m.Pauses.Longest(l.req.Now)
	split := pace.Gather(g.candidates, pace.Stream{Level: pace.Level(l.req.Priority), Goal: l.req.TimePerToken, Pause: g.pause})
	if split.Needed == len(g.candidates) {
		return
	}
	g.Percent = int64(max(100*split.Needed/len(g.candidates), 1))
	g.keeping = g.candidates[:split.Keeping]
	// Gather has sorted the candidates by preference. The streams need the first Needed.
	l.denyOthers(m, l.withRoom(l.draw(g.candidates[:split.Needed], most)))
}

// draw returns n evenly spaced candidates, starting at a random one. It returns all candidates if there are at most n.
func (l *Limits) draw(candidates []pace.Candidate, n int) []pace.Candidate {
	if len(candidates) <= n {
		return candidates
	}
	drawn, first := make([]pace.Candidate, n), int(l.tables.Rand()%uint64(len(candidates)))
	for i := range drawn {
		drawn[i] = candidates[(first+i*len(candidates)/n)%len(candidates)]
	}
	return drawn
}

func engineKey(b *fleet.Backend) uint64 {
	return cmp.Or(b.Account().LockstepKey(), b.GrantKey())
}

// addBackend makes the eligible backend i a candidate, or a further rank of one.
func (g *Gathering) addBackend(i int, b *fleet.Backend) {
	key := engineKey(b)
	if ranks, isListed := g.otherRanks[key]; isListed {
		g.otherRanks[key] = append(ranks, i)
		return
	}
	g.candidates = append(g.candidates, pace.Candidate{State: b.Account().PaceState(), Key: key, Ref: i})
	if key == b.GrantKey() {
		return
	}
	if g.otherRanks == nil {
		g.otherRanks = make(map[uint64][]int)
	}
	g.otherRanks[key] = nil
}

// PauseOn returns how long b should keep the stream's conversation cached.
func (g *Gathering) PauseOn(b *fleet.Backend) time.Duration {
	if slices.ContainsFunc(g.keeping, func(c pace.Candidate) bool { return c.Key == engineKey(b) }) {
		return g.pause
	}
	return 0
}

// withRoom returns the backends of the preferred candidates on which the request would start immediately. If there are
// none, it returns such backends of the first other candidate that has any, or nothing.
func (l *Limits) withRoom(preferred []pace.Candidate) (chosen []int) {
	for _, c := range preferred {
		chosen = l.appendWithRoom(chosen, c)
	}
	for _, c := range l.Gathering.candidates {
		if len(chosen) > 0 {
			break
		}
		chosen = l.appendWithRoom(chosen, c)
	}
	return chosen
}

// appendWithRoom appends the candidate's backends on which the request starts at once.
func (l *Limits) appendWithRoom(to []int, c pace.Candidate) []int {
	for _, i := range append([]int{c.Ref}, l.Gathering.otherRanks[c.Key]...) {
		if l.bounds[i].Full {
			continue
		}
		// A conversation's cached turns take memory again while it runs. Only a prefix that others share is likely to
		// be there.
		e := l.fleet.ReadModelRoom(l.set.Backends[i], l.req.Model)
		need := e.NeedOf(room.Length(l.req.Bytes), l.req.Priority).BehindPrefix(room.Length(min(l.match.Held[i], l.match.Shared)))
		if !e.IsSilent && e.StartsAtOnce(need) {
			to = append(to, i)
		}
	}
	return to
}

// denyOthers marks all backends as full, except for the chosen ones and those that have much more of the prompt cached.
// It does nothing if no chosen backend has the model loaded.
func (l *Limits) denyOthers(m *fleet.Model, chosen []int) {
	if !slices.ContainsFunc(chosen, func(i int) bool { return l.req.Request.FindsModelLoaded(l.set.Backends[i]) }) {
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
