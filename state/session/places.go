package session

import (
	"cmp"
	"container/heap"
	"container/list"
	"slices"
	"sort"
	"sync"
	"time"

	"kvca/state"
)

// Places tracks the sessions that have space reserved in the backends' caches, and the sessions that are queued for it.
// Every node records the same places, so all nodes learn the same statistics about each model's sessions.
//
// The zero value is ready to use. All methods are safe for concurrent use. Unexported methods other than unwatch
// require the caller to hold mu.
type Places struct {
	mu        sync.Mutex
	byID      map[uint64]*placeEntry
	byProbe   map[probeKey][]*placeEntry
	bySession map[Key]*placeEntry // the session's most recently changed entry
	order     list.List           // of *placeEntry, most recently changed first
	// Each counted entry is in either open or expiry. open has the queued and running entries, by placeEntry.node, and
	// expiry has the paused entries.
	open   map[string]map[*placeEntry]struct{}
	expiry expiryHeap
	caches [][]cachePlaces // indexed by backend number and rank
	models map[Key]*modelPlaces
	// watchers has the channels passed to Watch, by landmark key.
	watchers map[uint64]map[chan struct{}]struct{}
}

const (
	// MaxPlaces limits a Places table to about 25 MiB. At the limit, the least recently changed place is dropped.
	MaxPlaces = 1 << 15
	// maxSiblings limits the number of places under one probeKey. Several places share a key when a client requests
	// several samples for the same prompt.
	maxSiblings = 64
)

// probeKey is the key by which a turn finds the place of its previous turn. The turn tries each block of its prompt.
type probeKey struct {
	conversation Key
	hash         uint64
}

func (p *Place) probeKey() probeKey { return probeKey{p.Conversation, p.Probe.Hash} }

// placeEntry is a place in the table.
type placeEntry struct {
	Place
	node    string // the peer that recorded the place, or empty for this node
	element *list.Element
	lookup  Lookup // describes the latest turn
	// counted is true while the sums of the entry's cache and model include the entry.
	counted bool
	// isStale is true if the place has not been recorded again since MarkStale.
	isStale     bool
	expiryIndex int // in Places.expiry while paused, and in modelPlaces.held while queued
}

// isCountedLike reports whether p is a duplicate of this entry, and the entry is queued or running.
func (e *placeEntry) isCountedLike(p *Place) bool {
	repeated := *p
	repeated.At, repeated.Since, repeated.Generation = e.At, e.Since, e.Generation // these depend on when a record arrives
	return e.counted && e.Stage != Paused && repeated == e.Place
}

type cachePlaces struct {
	CacheUsage
	prompts promptUnion
	running promptUnion // the prompts of the running turns only
	flushes FlushFilter
}

// count adds a resident to the sums if sign is 1, and subtracts it if sign is -1.
func (c *cachePlaces) count(p *Place, sign int) {
	c.Sessions += sign
	c.Bytes += c.prompts.add(p, sign)
	if p.Stage == Running {
		c.Running += sign
		c.RunningBytes += c.running.add(p, sign)
	}
}

// placesOf returns the places in one cache. The pointer is valid only until the next call.
func (t *Places) placesOf(c Cache) *cachePlaces {
	if missing := int(c.Backend) + 1 - len(t.caches); missing > 0 {
		t.caches = append(t.caches, make([][]cachePlaces, missing)...)
	}
	if missing := c.Rank + 1 - len(t.caches[c.Backend]); missing > 0 {
		t.caches[c.Backend] = append(t.caches[c.Backend], make([]cachePlaces, missing)...)
	}
	return &t.caches[c.Backend][c.Rank]
}

// Record stores a place of this node, unless the table has a later record of that place.
//
// The caller records the place again at each Stage of a turn: Waiting, Running, and then Paused or Ended.
func (t *Places) Record(p Place) { t.RecordFrom("", p) }

// RecordFrom is like Record for a place that was recorded by the peer with the given name.
func (t *Places) RecordFrom(node string, p Place) {
	p.Bytes = min(max(p.Bytes, 0), maxBytes)
	p.PromptBytes = min(p.PromptBytes, maxBytes)
	p.Keep = min(p.Keep, maxPause)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expire(p.At)
	e := t.byID[p.ID]
	switch {
	case e == nil:
		e = t.insert(&p)
	case p.isBefore(&e.Place), p.Model != e.Model, p.Conversation != e.Conversation:
		return
	case e.isBefore(&p):
		t.learn(e, &p)
	}
	p.Lag = e.Lag
	e.isStale = false
	if e.node == node && e.isCountedLike(&p) {
		return
	}
	if e.Stage == Running && e.Turn == p.Turn && e.Cache == p.Cache {
		p.Generation = e.Generation // a peer's record only has the generation at the time of its arrival
	}
	t.uncount(e, p.At)
	t.unindex(e)
	e.Place = p
	e.node = node
	t.index(e)
	t.count(e)
	t.order.MoveToFront(e.element)
}

// learn updates the statistics of lag, pauses, growth and capacity from two successive records of a place.
//
// A pause is counted only when it ends or its place expires. This way the first pauses of a batch do not look endless,
// and a session that its client finishes in time does not count as a pause at all.
func (t *Places) learn(last *placeEntry, next *Place) {
	m := t.models[next.Model]
	last.Lag = last.lagAfter(next)
	if next.Turn > last.Turn {
		m.learnPause(last, next.At)
		m.growth.AddRatio(growthKind, float64(next.PromptBytes-last.PromptBytes), float64(next.Bytes), 1)
		last.lookup = Lookup{PreviousBegan: last.lookup.Began, PreviousEnded: last.At, Began: next.At}
	}
	if next.Stage == Running {
		last.lookup.Began = next.At
	}
	if next.Stage == Paused && next.Evidence != NoEvidence {
		last.lookup.Missed = next.Evidence == Miss
		c := t.placesOf(next.Cache)
		c.Capacity.learn(c.Usage, next.Evidence, c.flushes.Add(last.lookup))
	}
}

// insert adds an entry for p, without counting it in the sums.
func (t *Places) insert(p *Place) *placeEntry {
	if t.byID == nil {
		t.byID = make(map[uint64]*placeEntry)
		t.byProbe = make(map[probeKey][]*placeEntry)
		t.bySession = make(map[Key]*placeEntry)
		t.open = make(map[string]map[*placeEntry]struct{})
		t.models = make(map[Key]*modelPlaces)
	}
	if len(t.byID) == MaxPlaces {
		t.remove(t.order.Back().Value.(*placeEntry), p.At)
	}
	e := &placeEntry{Place: *p, lookup: Lookup{Began: p.At}}
	e.element = t.order.PushFront(e)
	t.byID[p.ID] = e
	if t.models[p.Model] == nil {
		t.models[p.Model] = &modelPlaces{tenants: make(map[Key]*tenantPlaces), waiting: make(map[Key]*tenantPlaces)}
	}
	t.models[p.Model].entries++
	return e
}

func (t *Places) remove(e *placeEntry, now time.Duration) {
	t.uncount(e, now)
	t.unindex(e)
	t.order.Remove(e.element)
	delete(t.byID, e.ID)
	m := t.models[e.Model]
	m.entries--
	if m.entries == 0 {
		delete(t.models, e.Model)
	}
}

// index adds the entry to the maps by which the session's next turn and its client find it.
func (t *Places) index(e *placeEntry) {
	siblings := t.byProbe[e.probeKey()]
	if len(siblings) == maxSiblings {
		oldest := max(slices.IndexFunc(siblings, func(e *placeEntry) bool { return !e.counted }), 0)
		siblings = slices.Delete(siblings, oldest, oldest+1)
	}
	t.byProbe[e.probeKey()] = append(siblings, e)
	if e.Session != 0 {
		t.bySession[e.Session] = e
	}
}

func (t *Places) unindex(e *placeEntry) {
	key := e.probeKey()
	t.byProbe[key] = slices.DeleteFunc(t.byProbe[key], func(other *placeEntry) bool { return other == e })
	if len(t.byProbe[key]) == 0 {
		delete(t.byProbe, key)
	}
	if t.bySession[e.Session] == e {
		delete(t.bySession, e.Session)
	}
}

// count adds a place to the sums, unless it has ended. A paused place with a Keep of 0 is counted until the next call
// of expire.
func (t *Places) count(e *placeEntry) {
	e.counted = e.Stage != Ended
	if !e.counted {
		return
	}
	t.models[e.Model].count(&e.Place, 1)
	if e.Stage == Paused {
		heap.Push(&t.expiry, e)
	} else {
		if t.open[e.node] == nil {
			t.open[e.node] = make(map[*placeEntry]struct{})
		}
		t.open[e.node][e] = struct{}{}
	}
	if e.Stage == Waiting {
		heap.Push(&t.models[e.Model].held, e)
		return
	}
	t.placesOf(e.Cache).count(&e.Place, 1)
	t.wakeWatchers(&e.Place)
}

// uncount removes a place from the sums. The entry stays in the table, so that a late turn can still find it.
func (t *Places) uncount(e *placeEntry, now time.Duration) {
	if !e.counted {
		return
	}
	e.counted = false
	t.models[e.Model].count(&e.Place, -1)
	if e.Stage == Paused {
		heap.Remove(&t.expiry, e.expiryIndex)
	}
	delete(t.open[e.node], e)
	if len(t.open[e.node]) == 0 {
		delete(t.open, e.node)
	}
	if e.Stage == Waiting {
		heap.Remove(&t.models[e.Model].held, e.expiryIndex)
		return
	}
	b := t.placesOf(e.Cache)
	b.count(&e.Place, -1)
	if e.Stage == Running {
		b.IdleSince = max(b.IdleSince, now)
	}
}

// expire frees the places of sessions that have been paused for longer than their Keep.
func (t *Places) expire(now time.Duration) {
	for len(t.expiry) > 0 && !t.expiry[0].IsResident(now) {
		e := t.expiry[0]
		t.models[e.Model].pausesAfter(&e.Place).count(e.room())
		t.uncount(e, now)
	}
}

// DropOpen frees the places of a peer's queued and running turns, until the peer records them again.
func (t *Places) DropOpen(node string, now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := range t.open[node] {
		t.uncount(e, now)
	}
}

// MarkStale starts a resynchronization, in which a peer sends all of its queued and running places again. The peer's
// places stay reserved until DropStale, so that no waiter takes their space in the meantime.
func (t *Places) MarkStale(node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := range t.open[node] {
		e.isStale = true
	}
}

// DropStale ends a resynchronization. It frees the places that the peer has not recorded since MarkStale.
func (t *Places) DropStale(node string, now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := range t.open[node] {
		if e.isStale {
			t.uncount(e, now)
		}
	}
}

// expiryHeap is a min-heap with two uses. In Places.expiry it orders paused residents by the time at which their place
// expires. In modelPlaces.held it orders waiters by arrival time.
type expiryHeap []*placeEntry

func (h expiryHeap) Len() int { return len(h) }

func (h expiryHeap) Less(i, j int) bool {
	if h[i].Stage == Waiting {
		return h[i].At < h[j].At
	}
	return h[i].At+h[i].Keep < h[j].At+h[j].Keep
}

func (h expiryHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].expiryIndex, h[j].expiryIndex = i, j
}

// Push implements heap.Interface.
func (h *expiryHeap) Push(x any) {
	e := x.(*placeEntry)
	e.expiryIndex = len(*h)
	*h = append(*h, e)
}

// Pop implements heap.Interface.
func (h *expiryHeap) Pop() any {
	last := len(*h) - 1
	e := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return e
}

// Previous returns the place of the turn that a prompt continues. It prefers the longest match, and among equal matches
// a paused session. A running turn can match too, because the record of its end may still be in transit from a peer,
// but it may also be another sample of the same prompt.
func (t *Places) Previous(conversation Key, chain []uint64, promptBytes int64) (Place, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, hash := range slices.Backward(chain) {
		var best *placeEntry
		for _, e := range t.byProbe[probeKey{conversation, hash}] {
			// A running turn can be the previous turn only if this prompt is longer. Otherwise it is a parallel
			// request, such as another sample.
			over := e.Stage == Paused || e.Stage == Running && promptBytes > e.PromptBytes
			if over && (best == nil || e.Stage > best.Stage || e.Stage == best.Stage && e.At > best.At) {
				best = e
			}
		}
		if best != nil {
			return best.Place, true
		}
	}
	return Place{}, false
}

// Waiting returns the session's longest-queued turn that has the same prompt, and whether there is such a turn. chain
// must not be empty.
func (t *Places) Waiting(conversation, session Key, chain []uint64, promptBytes int64) (first Place, found bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, hash := range chain[ProbeOf(chain).Index:] { // a shared prefix moves the probe toward the end
		for _, e := range t.byProbe[probeKey{conversation, hash}] {
			if e.counted && e.Stage == Waiting && e.Session == session && e.PromptBytes == promptBytes && (!found || e.At < first.At) {
				first, found = e.Place, true
			}
		}
	}
	return first, found
}

// SharedBytes returns the length of the longest prefix of p's prompt that another resident also has. It searches the
// given cache, or all caches of p's model if cache is nil.
func (t *Places) SharedBytes(p *Place, cache *Cache, now time.Duration) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expire(now)
	var own Landmarks
	if e := t.byID[p.ID]; e != nil && e.counted && e.Stage != Waiting && (cache == nil || e.Cache == *cache) {
		own = e.Landmarks
	}
	if cache != nil {
		return t.placesOf(*cache).prompts.sharedBytes(p.Landmarks, own)
	}
	if m := t.models[p.Model]; m != nil {
		return m.prompts.sharedBytes(p.Landmarks, own)
	}
	return 0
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

// Resident returns the latest place of a session, unless that place is queued, has ended or has expired.
func (t *Places) Resident(session Key, now time.Duration) (Place, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.bySession[session]; e != nil && e.IsResident(now) {
		return e.Place, true
	}
	return Place{}, false
}

// Open returns the places of this node's queued and running turns, sorted by ID.
func (t *Places) Open() (places []Place) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := range t.open[""] {
		places = append(places, e.Place)
	}
	slices.SortFunc(places, func(a, b Place) int { return cmp.Compare(a.ID, b.ID) })
	return places
}

// Watch signals changed, without blocking, whenever a resident is recorded that shares at least the given number of
// bytes with p's prompt, as SharedBytes measures them. The caller must call stop, since nothing else limits the number
// of watchers.
func (t *Places) Watch(p *Place, bytes int64, changed chan struct{}) (stop func()) {
	count := p.Landmarks.count()
	i := sort.Search(count, func(i int) bool { return prefixBytes(i+1) >= bytes })
	if i == count {
		return func() {}
	}
	key := p.Landmarks.key(i)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.watchers == nil {
		t.watchers = make(map[uint64]map[chan struct{}]struct{})
	}
	if t.watchers[key] == nil {
		t.watchers[key] = make(map[chan struct{}]struct{})
	}
	t.watchers[key][changed] = struct{}{}
	return func() { t.unwatch(key, changed) }
}

func (t *Places) unwatch(key uint64, changed chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.watchers[key], changed)
	if len(t.watchers[key]) == 0 {
		delete(t.watchers, key)
	}
}

// wakeWatchers signals the watchers of each prefix of a resident's prompt.
func (t *Places) wakeWatchers(p *Place) {
	if len(t.watchers) == 0 {
		return
	}
	for i := range p.Landmarks.count() {
		for changed := range t.watchers[p.Landmarks.key(i)] {
			state.Wake(changed)
		}
	}
}
