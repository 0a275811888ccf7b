package pace

import (
	"slices"
	"time"

	"kvca/router/queue/room"
	"kvca/state/ledger"
)

// Lockstep paces backends that run every step together as one engine, such as the data-parallel ranks of a mixture of
// experts. Most Locksteps have only one backend. The zero value has none.
//
// Each backend gets an equal part of what lower priorities may add, and any positive part admits one request. So the
// ranks' prompts start together and share one stall. If they started one after another, each prompt would stall all
// ranks.
type Lockstep struct {
	Pacer
	members []member
	work    ledger.Work // the sum over all members; each member's totals count from when it joined
}

// member is the latest state of one backend.
type member struct {
	key    uint64
	engine engine
	work   ledger.Work
	isRead bool // Read was called for this member since the pacer's last reading
}

// engine is what a Pacer needs of a room.Engine, in values that can be added up over ranks.
type engine struct {
	ranks, slots float64
	// memory and used are in bytes. written is the memory that the running responses have so far.
	memory, used, written float64
	// overhead is room.Engine.OverheadMemory.
	overhead float64
	// prefillRate is room.Engine.PrefillRate, the high estimate. rateByAnswers is room.Engine.RateByAnswers.
	prefillRate, rateByAnswers float64
	// provenRate is room.Engine.ProvenRate, the low estimate.
	provenRate float64
	// pending is the prefill that the engine has yet to compute, in bytes.
	pending float64
}

func engineOf(e *room.Engine) engine {
	return engine{
		ranks: float64(max(e.Replicas, 1)), slots: float64(e.KnownSlots()),
		memory: e.MemoryOrUsual(), used: e.UsedMemory() * e.MemoryOrUsual(), written: e.WrittenAnswers(),
		overhead: e.OverheadMemory(), prefillRate: e.PrefillRate, rateByAnswers: e.RateByAnswers(), provenRate: e.ProvenRate(), pending: float64(e.Prefill),
	}
}

// fillOf returns the fraction of the memory that some requests take, given their fractions of all contexts and of all
// sequences. contexts is the total length of all contexts, in which a shared prefix counts many times. So the result is
// capped by the memory in use.
func (e *engine) fillOf(ofContexts, ofSequences, contexts float64) float64 {
	own, all := ofContexts*contexts+ofSequences*e.overhead, contexts+e.overhead
	return ratio(own, all) * min(e.used, all) / e.memory
}

func (e *engine) add(other *engine) {
	e.ranks += other.ranks
	e.slots += other.slots
	e.memory += other.memory
	e.used += other.used
	e.overhead += other.overhead
	e.written += other.written
	e.prefillRate += other.prefillRate
	e.rateByAnswers += other.rateByAnswers
	e.provenRate += other.provenRate
	e.pending += other.pending
}

func (l *Lockstep) indexOf(key uint64) int {
	for i := range l.members {
		if l.members[i].key == key {
			return i
		}
	}
	return -1
}

// Limit returns what lower priorities may add to the backend with that key and work. The first call makes the backend a
// member. Calls must come in chronological order.
func (l *Lockstep) Limit(key uint64, e *room.Engine, w *ledger.Work, now time.Duration) room.Pacing {
	if l.indexOf(key) < 0 {
		l.members = append(l.members, member{key: key, work: *w})
	}
	m := &l.members[l.indexOf(key)]
	l.work.AddTotals(&m.work, w)
	m.work = *w
	m.engine = engineOf(e)
	l.work.ClearRunning()
	l.engine = engine{}
	for i := range l.members {
		l.work.AddRunning(&l.members[i].work)
		l.engine.add(&l.members[i].engine)
	}
	limit := l.limit(&l.work, now)
	limit.Prefill /= float64(len(l.members))
	limit.Sequences /= float64(len(l.members))
	return limit
}

// Read lets the pacer learn. It expects about one call per second for each member, and takes one reading for each round
// of such calls.
func (l *Lockstep) Read(key uint64) {
	own := l.indexOf(key)
	if own < 0 {
		return
	}
	if l.members[own].isRead {
		l.read()
		for i := range l.members {
			l.members[i].isRead = false
		}
	}
	l.members[own].isRead = true
}

// Remove forgets a member and its running work.
func (l *Lockstep) Remove(key uint64) {
	l.members = slices.DeleteFunc(l.members, func(m member) bool { return m.key == key })
}
