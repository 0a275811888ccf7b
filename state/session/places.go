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

// Places knows which sessions take room in the backends' caches, and which wait for it. Every node
// records the same places, so all of them learn the same of each model's sessions.
//
// The zero value is ready. All methods are safe for concurrent use.
type Places struct {
	mu        sync.Mutex
	byID      map[uint64]*placeEntry
	byProbe   map[probeKey][]*placeEntry
	bySession map[Key]*placeEntry // the one that changed last
	order     list.List           // of *placeEntry, the latest change first
	// Each counted entry is either open, because it waits or runs, or in expiry. The open ones are kept by placeEntry.node.
	open   map[string]map[*placeEntry]struct{}
	expiry expiryHeap
	caches [][]cachePlaces // by backend number and rank
	models map[Key]*modelPlaces
	// watchers has the channels of Watch, by the key of a landmark.
	watchers map[uint64]map[chan struct{}]struct{}
}

const (
	// MaxPlaces bounds a Places table, to about 25 MiB. Beyond it the place that has not changed for
	// longest is dropped.
	MaxPlaces = 1 << 15
	// maxSiblings bounds the places that one probe can find: those of a conversation's samples, while their
	// prompts are the same.
	maxSiblings = 64
)

// probeKey is what a turn looks for, with each block of its prompt.
type probeKey struct {
	conversation Key
	hash         uint64
}

func (p *Place) probeKey() probeKey { return probeKey{p.Conversation, p.Probe.Hash} }

// placeEntry is a place in the table.
type placeEntry struct {
	Place
	node    string // that recorded it; empty for this one
	element *list.Element
	lookup  Lookup // of its latest turn
	// counted says that the sums of its backend and its model include it.
	counted bool
	// isStale says that it has not been recorded since MarkStale.
	isStale     bool
	expiryIndex int // while it is counted, and pauses or waits
}

// isCountedLike reports whether p only repeats an open entry.
func (e *placeEntry) isCountedLike(p *Place) bool {
	repeated := *p
	repeated.At, repeated.Since, repeated.Generation = e.At, e.Since, e.Generation // they depend on when a record arrives
	return e.counted && e.Stage != Paused && repeated == e.Place
}

type cachePlaces struct {
	CacheUsage
	residents []*placeEntry
	prompts   promptUnion
	running   promptUnion // the part of prompts with a turn under way
	flushes   FlushFilter
}

// count adds a resident to the sums, or with the sign -1 takes it away.
func (c *cachePlaces) count(p *Place, sign int) {
	c.Sessions += sign
	c.Bytes += c.prompts.add(p, sign)
	if p.Stage == Running {
		c.Running += sign
		c.RunningBytes += c.running.add(p, sign)
	}
}

// placesOf returns the places of one cache. The result is valid until the next call.
func (t *Places) placesOf(c Cache) *cachePlaces {
	if missing := int(c.Backend) + 1 - len(t.caches); missing > 0 {
		t.caches = append(t.caches, make([][]cachePlaces, missing)...)
	}
	if missing := c.Rank + 1 - len(t.caches[c.Backend]); missing > 0 {
		t.caches[c.Backend] = append(t.caches[c.Backend], make([]cachePlaces, missing)...)
	}
	return &t.caches[c.Backend][c.Rank]
}

// Record stores a place of this node's, unless a later record of it is known.
//
// A place is recorded anew at each Stage of a turn: Waiting in a gateway, Running, and then Paused or Ended, in ascending order.
func (t *Places) Record(p Place) { t.RecordFrom("", p) }

// RecordFrom is Record for a place that the peer of that name has recorded.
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
		p.Generation = e.Generation // a peer's records have the generation at their arrival
	}
	t.uncount(e, p.At)
	t.unindex(e)
	e.Place = p
	e.node = node
	t.index(e)
	t.count(e)
	t.order.MoveToFront(e.element)
}

// learn takes what the step from one record of a place to a later one shows. A pause counts only once it has ended
// or outlasted its place. So the first pauses of a batch do not look endless, and a session that its client
// finishes in time costs nothing.
func (t *Places) learn(last *placeEntry, next *Place) {
	m := t.models[next.Model]
	last.Lag = last.lagAfter(next)
	if next.Turn > last.Turn {
		m.learnPause(last, next.At)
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

// insert adds an entry for p that is not counted yet.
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
		t.models[p.Model] = newModelPlaces()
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

// index lets the session's next turn and its client find the entry.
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
	t.byProbe[key] = without(t.byProbe[key], e)
	if len(t.byProbe[key]) == 0 {
		delete(t.byProbe, key)
	}
	if t.bySession[e.Session] == e {
		delete(t.bySession, e.Session)
	}
}

func without(entries []*placeEntry, e *placeEntry) []*placeEntry {
	return slices.DeleteFunc(entries, func(other *placeEntry) bool { return other == e })
}

// count adds a place to the sums, unless it has ended. One that is not kept expires at the next call.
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
	b := t.placesOf(e.Cache)
	b.count(&e.Place, 1)
	b.residents = append(b.residents, e)
	t.wakeWatchers(&e.Place)
}

// uncount takes a place out of the sums.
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
	b.residents = without(b.residents, e)
	if e.Stage == Running {
		b.IdleSince = max(b.IdleSince, now)
	}
}

// expire frees the places of sessions that have paused for too long.
func (t *Places) expire(now time.Duration) {
	for len(t.expiry) > 0 && !t.expiry[0].IsResident(now) {
		e := t.expiry[0]
		t.models[e.Model].pausesAfter(&e.Place).count(e.room())
		t.uncount(e, now)
	}
}

// DropOpen frees the places that wait or run at a peer, until it records them again.
func (t *Places) DropOpen(node string, now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := range t.open[node] {
		t.uncount(e, now)
	}
}

// MarkStale begins a peer's list of all its places that wait or run. Its places keep their room while the list arrives, so
// that no waiter takes it.
func (t *Places) MarkStale(node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := range t.open[node] {
		e.isStale = true
	}
}

// DropStale ends that list: it frees the places that the peer has not recorded since MarkStale.
func (t *Places) DropStale(node string, now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := range t.open[node] {
		if e.isStale {
			t.uncount(e, now)
		}
	}
}

// expiryHeap has paused residents, with the first to lose its place on top. Or it has queued requests, with the oldest on top.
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

// Previous returns the place of the turn that a prompt continues. It prefers the longest match, and then
// a paused session: the end of a running turn may be on its way, but so may that of a sibling.
func (t *Places) Previous(conversation Key, chain []uint64, promptBytes int64) (Place, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, hash := range slices.Backward(chain) {
		var best *placeEntry
		for _, e := range t.byProbe[probeKey{conversation, hash}] {
			// A running turn can only be the previous one if this prompt is longer. Otherwise it is a sibling, such as another sample.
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

// Waiting returns the session's turn with the same prompt that has waited longest, and whether any waits. chain must not be empty.
func (t *Places) Waiting(conversation, session Key, chain []uint64, promptBytes int64) (first Place, found bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, hash := range chain[ProbeOf(chain).Index:] { // a shared prefix moves a probe towards the end
		for _, e := range t.byProbe[probeKey{conversation, hash}] {
			if e.counted && e.Stage == Waiting && e.Session == session && e.PromptBytes == promptBytes && (!found || e.At < first.At) {
				first, found = e.Place, true
			}
		}
	}
	return first, found
}

// SharedBytes returns the length in bytes of CBR of the longest prefix of p's prompt that another resident has: in
// one cache, or with nil in any cache of its model.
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
	for e := range t.open[""] {
		places = append(places, e.Place)
	}
	slices.SortFunc(places, func(a, b Place) int { return cmp.Compare(a.ID, b.ID) })
	return places
}

// Watch signals changed, without blocking, whenever a resident is recorded that has at least so many bytes of CBR of p's
// prompt, as SharedBytes counts them. The caller must call stop, which also bounds the watchers.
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

// wakeWatchers signals the watchers of a resident's prefixes. t.mu is held.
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
