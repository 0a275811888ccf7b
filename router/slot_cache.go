package router

import (
	"cmp"
	"time"

	"kvca/router/internal/cost"
	"kvca/router/internal/estimate"
	"kvca/state/cbr"
	"kvca/state/session"
)

// The block map believes that all continuations of a prefix stay cached. For backends of the kind
// CacheSlots, this file corrects that belief by the conversations that used them since. The
// session table has those, from all nodes.

// livePauses is for how many of this conversation's pauses another one counts as going on.
const livePauses = 4

// turnCounter is implemented by Sessions that are built on session.Table.
type turnCounter interface {
	CountSince(since session.Turn) int
}

// overwriteCause says why another prompt may have taken a conversation's slot.
type overwriteCause uint8

const (
	notOverwritten overwriteCause = iota
	// bySimilarPrompt: engines reuse the slot that shares most text, even beside an empty one.
	bySimilarPrompt
	byLackOfSlots
	overwriteCauses
)

// overwrite describes the part of a conversation that may be lost, in bytes of CBR.
type overwrite struct {
	cause    overwriteCause
	from, to int64
}

// learn counts an answer that had so many bytes of CBR cached. What survives depends on flags that engines do not tell.
func (o overwrite) learn(survival *estimate.Mean, cached int64) {
	if o.cause == notOverwritten || o.to-o.from < 2*estimate.MinPromptBytes {
		return
	}
	found := 0.0
	if cached > (o.from+o.to)/2 {
		found = 1
	}
	survival.Add(estimate.Share, found)
}

// slotView is what one decision knows of the request's conversation on caches of slots.
type slotView struct {
	// known says that the last turn went to the eligible backend home, so long ago as pause.
	known     bool
	home      int
	pause     time.Duration
	overwrite overwrite // at home
	lost      bool      // more likely than not
}

// conversation names the prompts that continue each other in one slot; 0 for none.
func (q *Request) conversation() session.Key { return cmp.Or(q.Session.Key, q.Conversation) }

// othersSince counts the other conversations that used the eligible backend i from a time on.
func (q *selection) othersSince(i int, at time.Duration) int {
	turns, ok := q.router.cfg.Sessions.(turnCounter)
	if !ok {
		return 0
	}
	s := q.states[i].number
	return turns.CountSince(session.Turn{Key: q.req.conversation(), Slot: s, Generation: q.router.locations.Generation(s), At: at})
}

// correctForSlots lowers held and longest to what idle slots are expected to hold.
func (q *selection) correctForSlots(m *model) {
	if !q.slotted {
		return
	}
	shared := q.shared
	q.findHome(m, shared)
	view, longest := &q.slotView, q.longest
	q.longest = 0
	for i := range q.states {
		hadMost := q.held[i] == longest && longest > shared
		switch {
		case !q.states[i].slotted:
		case !q.eligible[i].hasLoaded(q.req.Model):
			q.held[i] = 0
		case view.known && i != view.home:
			q.held[i] = min(q.heldInSlots(i, true), shared)
		default:
			q.held[i] = q.heldInSlots(i, q.req.Phase != cbr.FollowUp || q.held[i] <= shared)
		}
		if !view.known && hadMost && q.held[i] <= shared && q.req.Phase == cbr.FollowUp { // the block map shows its home
			view.home = i
			view.lost = true
		}
		q.longest = max(q.longest, q.held[i])
	}
}

// findHome fills slotView, and takes off held what the home backend is expected to have lost.
func (q *selection) findHome(m *model, shared int64) {
	last, i := q.lastTurn(q.req.conversation())
	// Conversations that open alike share a name, so the block map has to agree.
	if i < 0 || !q.states[i].slotted || q.req.Phase != cbr.FollowUp || q.held[i] < q.longest {
		return
	}
	view := &q.slotView
	*view = slotView{known: true, home: i, pause: q.now - last.At}
	others := q.othersSince(i, last.At)
	o := overwrite{from: min(shared, q.held[i]), to: q.held[i]}
	guess := 0.0
	switch {
	case others > 0 && 2*shared >= last.Bytes:
		o.cause = bySimilarPrompt
	case max(others, int(q.states[i].active)) >= int(max(q.states[i].slots, 1)):
		o.cause = byLackOfSlots
		if q.eligible[i].described().SavesSlots {
			guess = 1
		}
	default:
		return
	}
	survives := m.survival[o.cause].With(guess, 1)
	view.overwrite = o
	view.lost = survives < 0.5
	q.held[i] = o.from + int64(survives*float64(o.to-o.from))
}

// readSlots completes the states by the slots that Router.SetMaxActive stands for.
func (q *selection) readSlots() {
	if q.router.maxActive.Load() <= 0 {
		return
	}
	for i := range q.states {
		f := &q.states[i]
		f.slots = int32(q.router.slotsOf(q.eligible[i]).Value)
		if f.limit > 0 {
			f.slots = min(cmp.Or(f.slots, f.limit), f.limit)
		}
	}
}

// readSlotCaches fills what the input says of caches of slots.
func (q *selection) readSlotCaches(m *model) {
	in, view := &q.input, &q.slotView
	in.SlotCaches = in.SlotCaches[:0]
	if !q.slotted {
		return
	}
	in.Session.LostSlot = view.lost
	in.Session.SlotHome = view.home
	for i := range q.states {
		var cache cost.SlotCache
		if q.states[i].slotted {
			cache.Overfilled = q.overfills(i, m)
			cache.Occupied = view.lost && (q.states[i].active > 0 || q.othersSince(i, q.now-livePauses*view.pause) > 0)
		}
		in.SlotCaches = append(in.SlotCaches, cache)
	}
}
