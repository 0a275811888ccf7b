package session

import (
	"cmp"
	"slices"
	"time"
)

// Previous returns the place of the turn that a prompt continues. It prefers the longest match, and then
// a paused session: the end of a running turn may be on its way, but so may that of a sibling.
func (t *Places) Previous(conversation Key, chain []uint64, promptBytes int64) (Place, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var best *placeEntry
	for _, e := range t.byConversation[conversation] {
		over := e.Stage == Paused || e.Stage == Running && promptBytes > e.PromptBytes
		if over && e.Probe.isIn(chain) && (best == nil || e.matchesBetterThan(best)) {
			best = e
		}
	}
	if best == nil {
		return Place{}, false
	}
	return best.Place, true
}

// IsRunning reports whether a turn with the same prompt is under way.
func (t *Places) IsRunning(conversation Key, chain []uint64, promptBytes int64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.byConversation[conversation], func(e *placeEntry) bool {
		return e.counted && e.Stage == Running && e.PromptBytes == promptBytes && e.Probe.isIn(chain)
	})
}

func (e *placeEntry) matchesBetterThan(other *placeEntry) bool {
	if e.Probe.Index != other.Probe.Index {
		return e.Probe.Index > other.Probe.Index
	}
	return e.Stage > other.Stage || e.Stage == other.Stage && e.At > other.At
}

// Usages appends the usage of each cache to dst.
func (t *Places) Usages(dst []CacheUsage, caches []Cache, now time.Duration) []CacheUsage {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expire(now)
	for _, c := range caches {
		dst = append(dst, t.placesOf(c).CacheUsage)
	}
	return dst
}

// UsageAhead sums up the residents of p's cache that keep their place in preference to p: those that
// have stayed less long for their size. So each session's stay is in proportion to what its return costs.
func (t *Places) UsageAhead(p *Place, now time.Duration) (u Usage) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expire(now)
	stayPerByte := func(p *Place) float64 { return float64(now-p.Since) / float64(p.Bytes+1) }
	for _, e := range t.placesOf(p.Cache).residents {
		if e.ID != p.ID && cmp.Or(cmp.Compare(stayPerByte(&e.Place), stayPerByte(p)), cmp.Compare(e.ID, p.ID)) < 0 {
			u.add(&e.Place, 1)
		}
	}
	return u
}

// Resident returns the latest place of a session, unless it has given that up or lost it.
func (t *Places) Resident(session Key, now time.Duration) (Place, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.bySession[session]; e != nil && e.IsResident(now) {
		return e.Place, true
	}
	return Place{}, false
}

// Open returns this node's places that wait or run, in the order of their IDs.
func (t *Places) Open() (places []Place) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := range t.open {
		if e.node == "" {
			places = append(places, e.Place)
		}
	}
	slices.SortFunc(places, func(a, b Place) int { return cmp.Compare(a.ID, b.ID) })
	return places
}

// LongestWait returns for how long the oldest waiter of a model has waited, on any node.
func (t *Places) LongestWait(model Key, now time.Duration) (wait time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := range t.open {
		if e.Model == model && e.Stage == Waiting {
			wait = max(wait, now-e.At)
		}
	}
	return wait
}
