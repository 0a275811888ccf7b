package router

import (
	"context"
	"slices"
	"time"

	"kvca/internal/admission"
	"kvca/router/internal/cost"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/ledger"
	"kvca/state/session"
)

// selection is one decision in the making: the request, its eligible backends, what is
// known of its prompt, and the order that a policy writes. It is scratch: pooled,
// owned by one call of Route or Explain at a time.
type selection struct {
	router   *Router
	req      *Request
	now      time.Duration
	phase    cbr.Phase
	eligible []*Backend
	numbers  []state.Slot // of the eligible
	// states are what a policy needs of each of the eligible, side by side: with
	// thousands of them cache misses take most of the time.
	states []backendState
	// held is how many leading bytes each of the eligible need not compute,
	// longest the greatest of them.
	held    []int64
	longest int64
	// shared is the length in bytes of CBR of the shared prefix, and sharers the number of its continuations.
	shared  int64
	sharers int
	// samples counts the requests with this same first prompt that wait for its prefill, this one included. It is 0 for a lone one.
	samples int
	// indexes has the index among the eligible for a backend's number, if it is eligible.
	indexes []int32
	// lastResort is true if no backend was eligible and the list holds those
	// that may be tried anyway.
	lastResort bool
	// isLimited says that the request needs room. withFreeSlot counts the eligible that are not full.
	isLimited    bool
	withFreeSlot int
	// indexMatches is what the KV index says of each of the eligible, empty where it
	// says nothing; ratio is how many bytes of the CBR a token stands for.
	indexMatches []indexMatch
	ratio        float64
	walk         blockmap.Walk
	mark         mark
	order        ledger.Order
	hint         sessionHint
	slotView     slotView
	gathering    gathering
	// slotted says that one of the eligible has a cache of slots.
	slotted bool
	// input and prices are those of the cost policy, and the rest is scratch for reading the input.
	input     cost.Input
	prices    cost.Prices
	residents []session.Residents
	loads     []ledger.BackendLoad
	engines   []admission.Engine
	// leastQueued is the least novel-block load among them, 0 for a policy that does not call readLoads.
	leastQueued int64
	// explains asks for terms, which are the parts of each candidate's cost under the cost policy.
	explains bool
	terms    []cost.Terms
	// pairable are the available backends that are not meant for whole requests, groups the
	// prefill engines among them, and splits the plans by candidate. All are empty without roles.
	pairable []*Backend
	groups   []*prefillGroup
	splits   []split
}

type backendState struct {
	slowness      float64
	pressure      uint64 // as Backend has it
	bypass        int64
	active        int64      // requests before this one; only readLoads sets it
	room          int64      // requests that its cache holds at once, 0 for no limit
	slots         int32      // requests that it runs at once, 0 unknown
	limit         int32      // its slots under Router.SetMaxActive, 0 if the request is not bound by them
	number        state.Slot // Backend.Slot
	full          bool       // none of those is free, or one of the next two holds
	isLeftToLower bool       // gathering keeps the request from it
	isDenied      bool       // the request's grant lacks it
	mirrored      bool       // its mirror has a bound, and may be full
	precise       bool       // the index covers it
	remote        bool       // in another zone
	slotted       bool       // its kind of cache is CacheSlots
}

// priced reports whether input and prices are those of this decision.
func (q *selection) priced() bool { return len(q.input.Candidates) > 0 }

// chainBlocks is the number of blocks that may be matched.
func (q *selection) chainBlocks() int { return len(q.req.Chain) }

// heldBy is how many leading bytes of the CBR backend s need not compute: its blocks,
// and the rest of the request before this one, where it served that.
func (q *selection) heldBy(s state.Slot) int64 {
	blocks := int64(q.walk.Expected(s)) * int64(q.router.cfg.BlockSize)
	if q.mark.bytes > blocks && q.mark.heldBy(s) && blocks >= q.mark.blockBytes {
		return q.mark.bytes
	}
	return blocks
}

// computeCached fills held and longest. Most requests of a large fleet are known to a
// few of its backends or to none, and only those are looked at.
func (q *selection) computeCached() {
	n := len(q.eligible)
	q.held = slices.Grow(q.held[:0], n)[:n]
	clear(q.held)
	q.longest = 0
	if q.readIndexAnswer(); len(q.indexMatches) > 0 {
		q.ratio = q.bytesPerToken()
	}
	if q.req.SkipsCache {
		return
	}
	holders := q.walk.Holders()
	if len(holders) > n/4 || len(q.indexMatches) > 0 {
		for i := range q.states {
			q.computeCachedOf(i)
		}
		return
	}
	q.computeCachedOfHolders(holders)
	if q.mark.bytes > 0 {
		q.computeCachedOfHolders(q.mark.walk.Holders())
	}
}

func (q *selection) computeCachedOfHolders(holders []state.Slot) {
	for _, s := range holders {
		if i := q.indexOf(s); i >= 0 {
			q.computeCachedOf(i)
		}
	}
}

// indexOf is the index among the eligible of the backend with the number s, -1 if it is not eligible.
func (q *selection) indexOf(s state.Slot) int {
	if int(s) < len(q.indexes) {
		if i := int(q.indexes[s]); i < len(q.states) && q.states[i].number == s {
			return i
		}
	}
	return -1
}

func (q *selection) computeCachedOf(i int) {
	switch {
	case q.indexed(i):
		q.held[i] = q.heldByIndex(i)
	case !q.req.LoadOnly:
		q.held[i] = q.heldBy(q.states[i].number)
	}
	q.longest = max(q.longest, q.held[i])
}

// novel is the prefill work in bytes of CBR that is left where held bytes are
// there already.
func (q *selection) novel(held int64) int64 { return max(q.req.Bytes-held, 0) }

// loadOf is the load of backend s in bytes of CBR over its speed, as known here.
func (q *selection) loadOf(s state.Slot, bypass int64, slowness float64) float64 {
	load := q.router.loads.Load(s)
	load.Active += bypass
	return load.Bytes(q.router.cfg.ActiveBytes) * slowness
}

// addCandidate makes the eligible backend i a candidate that costs cost beyond its load.
func (q *selection) addCandidate(i int, cost float64) {
	f := &q.states[i]
	c := extend(&q.order.Candidates)
	c.Slot = f.number
	c.Ref = int32(i)
	c.Cost = cost
	c.Slowness = f.slowness
	c.Bypass = f.bypass
	c.MaxActive = 0
	c.Novel = q.novel(q.held[i])
}

// extend lengthens a list that has room for one more, and returns that element, which has old contents. Filling it in
// place is faster than appending a literal, which is built on the stack and then copied.
func extend[T any](list *[]T) *T {
	n := len(*list)
	*list = (*list)[:n+1]
	return &(*list)[n]
}

// newSelection prepares a selection: it finds the eligible backends and walks the chain.
func (r *Router) newSelection(req *Request, members []*Backend) *selection {
	q := r.selections.Get().(*selection)
	q.router, q.req, q.now, q.phase = r, req, r.now(), req.Phase
	q.explains = req.Detail
	q.terms = q.terms[:0]
	q.leastQueued = 0
	q.slotted = false
	q.input.Candidates = q.input.Candidates[:0]
	if len(req.Chain) == 0 {
		q.phase = cbr.Bootstrap
	}
	q.listEligible(members)
	q.lookUpPrompt()
	q.order = ledger.Order{
		Candidates:  slices.Grow(q.order.Candidates[:0], len(q.eligible)),
		ActiveBytes: r.cfg.ActiveBytes,
		LoadScale:   1,
		Tie:         r.cfg.Rand(),
	}
	return q
}

// listEligible fills eligible, numbers and states.
func (q *selection) listEligible(members []*Backend) {
	q.states = slices.Grow(q.states[:0], len(members))
	q.numbers = q.numbers[:0]
	q.findEligible(members)
}

// lookUpPrompt finds out what the eligible backends hold of the request.
func (q *selection) lookUpPrompt() {
	q.router.locations.Walk(q.req.Chain, q.now, &q.walk)
	q.findSharedPrefix()
	q.findMark()
	q.computeCached()
	q.findSamples()
	q.findSession()
}

// reserve books the order on its cheapest candidate.
func (q *selection) reserve(ctx context.Context) ledger.Grant {
	q.order.ID = q.router.newID()
	return q.router.loads.Reserve(ctx, &q.order)
}

func (r *Router) newID() ledger.ID { return ledger.ID{r.cfg.Rand(), r.cfg.Rand()} }

// release gives the selection's scratch back.
func (q *selection) release() {
	for _, g := range q.groups {
		if g.selection != nil {
			g.selection.release()
		}
	}
	clear(q.pairable)
	q.pairable, q.groups, q.splits = q.pairable[:0], nil, nil
	clear(q.eligible)
	q.eligible, q.states, q.req = q.eligible[:0], q.states[:0], nil
	q.router.selections.Put(q)
}

func (q *selection) addEligible(b *Backend) {
	if int(b.Slot) >= len(q.indexes) {
		q.indexes = append(q.indexes, make([]int32, int(b.Slot)+1-len(q.indexes))...)
	}
	q.indexes[b.Slot] = int32(len(q.eligible))
	q.eligible = append(q.eligible, b)
	q.numbers = append(q.numbers, b.Slot)
	f := extend(&q.states)
	f.slowness = b.slowness()
	f.pressure = b.pressure.Load()
	f.bypass = b.Bypass()
	f.number = b.Slot
	f.room = int64(b.room.Load())
	f.mirrored = b.mirror.Load() != 0
	f.precise = b.precise.Load()
	f.remote = b.remote.Load()
	f.slots = b.slots.Load()
	f.slotted = b.slotted.Load()
	f.active = 0
	f.limit = 0
	f.full = false
	f.isDenied = false
	f.isLeftToLower = false
	q.slotted = q.slotted || f.slotted
}
