package router

import (
	"sync"
	"sync/atomic"
	"time"

	"kvca/state/ledger"
	"kvca/state/session"
)

// Ticket is one reservation and what is still owed for it. Its methods may be
// called from any goroutine; each step is taken at most once.
type Ticket struct {
	// Decision is how the backend was chosen.
	Decision Decision
	// Backend is where the request goes.
	Backend *Backend
	// Prefill is the reservation of the prefill leg, nil unless the request is split. Begin,
	// Observe and Close it when that leg is answered; closing this ticket closes it too.
	Prefill *Ticket

	router       *Router
	model        *model
	chain        []uint64
	mark         uint64 // of the whole request, 0 for none
	previousMark uint64 // of the request before, where this backend served it
	id           ledger.ID
	generation   uint64
	bytes        int64
	media        bool // the bytes are in part a guess
	partial      bool // the engine has more of the prompt than the bytes
	work         Work
	matched      int         // blocks of the chain that it was believed to hold
	predicted    int64       // tokens that the index said it holds, unpredicted without it
	cacheable    bool        // a success is worth learning
	session      session.Key // of which a success is the last turn, 0 for none
	timing       timing
	expectation  expectation
	context      *bookedContext // nil without AutoMaxActive
	// extraSequences counts its inputs and choices beyond the first.
	extraSequences int64
	// cached is how many bytes of CBR the backend did not compute: as it has reported, or else as believed.
	cached atomic.Int64
	// promptTokens is the length of the prompt once the backend has reported cached, and 0 before.
	promptTokens atomic.Int64
	repeat       repeat
	// evictedWaiting says that the backend's mirror dropped the prompt between routing and the first output.
	evictedWaiting bool

	mu        sync.Mutex
	begun     bool
	prefilled bool // by Begin or EndPrefill
	closed    bool
	expected  bool // the chain is tentatively the backend's
	// announced is whether peers were told of the chain from the block known on.
	announced bool
	known     int
	ranks     rankView
}

// unpredicted is a prediction that was not made.
const unpredicted = -1

// Predicted is how many tokens of the prompt the index said that the backend holds;
// false where it was not asked for the whole of it.
func (t *Ticket) Predicted() (tokens int64, ok bool) { return t.predicted, t.predicted >= 0 }

// Begin records that the backend has begun a successful response: its locations
// are learned and the novel-block load is given back. It does nothing on a
// closed ticket, or the second time.
func (t *Ticket) Begin() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.begun || t.closed {
		return
	}
	t.begun = true
	now := t.router.now()
	if t.cacheable {
		t.evictedWaiting = t.wasEvictedWaiting()
		t.learn(now)
	}
	if t.session != 0 {
		t.recordTurn(t.session, t.bytes, now)
	}
	t.enterSlot()
	t.unexpect()
	t.endPrefill(now)
}

// EndPrefill records that the backend has computed the prompt, ahead of Begin: the time from here on is no prefill,
// and the novel-block load is given back. Nothing is learned unless Begin follows.
func (t *Ticket) EndPrefill() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.endPrefill(t.router.now())
}

// endPrefill does nothing on a closed ticket, or the second time. The caller holds the ticket's lock.
func (t *Ticket) endPrefill(now time.Duration) {
	if t.prefilled || t.closed {
		return
	}
	t.prefilled = true
	t.measureBegin(now)
	t.releasePrefill(now)
	t.router.loads.Prefilled(t.id)
}

// learn learns the chain with the request's own mark behind it, so that the mark
// counts as one of the continuations of its last block and is evicted before it.
// The mark of the request before has done its work: dropped, it is no longer
// taken for another conversation that shares the prefix. It is dropped first, or
// a full mirror would seem to have room afterwards.
func (t *Ticket) learn(now time.Duration) {
	l, slot := t.router.locations, t.Backend.Slot
	if t.previousMark != 0 && t.mark != 0 && t.previousMark != t.mark {
		l.Forget(slot, []uint64{t.previousMark}, 0)
	}
	if t.announced {
		t.router.announcer.Confirm(slot, t.generation, t.chainWithMark(), now)
	} else {
		l.Learn(slot, t.generation, t.chainWithMark(), now)
	}
}

// chainWithMark is the chain with the request's mark behind it, if it has one.
func (t *Ticket) chainWithMark() []uint64 {
	if t.mark == 0 {
		return t.chain
	}
	return append(t.chain, t.mark)
}

// Peers get a chain as its new blocks, which is of no use to one that has just evicted or
// expired the blocks before them: it would miss the conversation at every later turn. Nodes
// drop old blocks at slightly different times, so chains that may be old are sent whole.
//
// resendAfterIdle is the idle time from which a known prefix is sent again.
const resendAfterIdle = 30 * time.Second

// announce tells the peers what the backend is about to hold, if anything is new. It holds
// the first known blocks already, unused for the time idle.
func (t *Ticket) announce(known int, idle time.Duration) {
	r := t.router
	if r.announcer == nil || !t.cacheable {
		return
	}
	from := known
	if idle >= min(resendAfterIdle, r.locations.TTL()/2) {
		from = 0
	} else if known == len(t.chain) && (t.mark == 0 || r.holds(t.Backend.Slot, t.mark)) {
		return
	}
	t.known = known
	t.announced = r.announcer.Announce(t.Backend.Slot, t.generation, t.chainWithMark(), from)
}

// Close ends the request, however it ended, and gives back all that is still
// booked for it. After the first call it does nothing.
func (t *Ticket) Close() {
	if t.Prefill != nil {
		t.Prefill.Close()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return
	}
	t.closed = true
	t.unexpect()
	if t.announced && !t.begun {
		t.router.announcer.Retract(t.Backend.Slot, t.generation, t.chainWithMark(), t.known)
	}
	t.measureEnd()
	t.countRepeat()
	if t.ranks.chosen {
		t.Backend.capacity.ranks.release(t.ranks.rank.Local, t.extraSequences+1)
	}
	t.releaseContext()
	t.releaseSequences()
	t.router.loads.Release(t.id)
}

// Observe tells what the engine reported of the prompt: its length and how much
// of it came from the cache, in tokens; cached is -1 where it did not say.
func (t *Ticket) Observe(prompt, cached int64) {
	if t.Prefill != nil {
		cached = -1 // a decode engine counts what it received as cached
	}
	t.router.observe(t, prompt, cached)
}

func (t *Ticket) unexpect() {
	if t.expected {
		t.expected = false
		t.router.locations.Unexpect(t.Backend.Slot, t.chain)
	}
}

// Spent is whether the chain is not needed any more: what it teaches has been
// learned, or it teaches nothing.
func (t *Ticket) Spent() bool {
	if t.Prefill != nil && !t.Prefill.Spent() {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.expected && (t.begun || t.closed || !t.cacheable)
}
