package pace

import (
	"slices"
	"time"

	"kvca/router/queue/room"
	"kvca/state/ledger"
)

// Lockstep paces backends that take every step together as one engine. Most have just one backend. The zero value has none.
//
// Each backend gets an equal part of what lower priorities may add, and any part admits one request. So their prompts start
// together and share one stall, where one after the other would each stall all ranks.
type Lockstep struct {
	Pacer
	members []member
	work    ledger.Work // of all members; its totals count from each one's joining
}

// member is the latest state of one backend.
type member struct {
	key    uint64
	engine engine
	work   ledger.Work
	isRead bool // since the last reading of the pacer
}

// engine is what a Pacer needs of a room.Engine, in figures that add up over ranks.
type engine struct {
	ranks, slots float64
	// memory and used are in bytes, as are the written and unwritten parts of the running answers.
	memory, used, written float64
	// overhead is room.Engine.OverheadMemory.
	overhead float64
	// prefillRate is as in room.Engine, and errs high. rateByAnswers follows from first tokens, and errs low.
	prefillRate, rateByAnswers float64
	// provenRate is room.Engine.ProvenRate.
	provenRate float64
	// pending is the prefill that it has yet to compute, in bytes.
	pending float64
}

func engineOf(e *room.Engine) engine {
	return engine{
		ranks: float64(max(e.Replicas, 1)), slots: float64(e.KnownSlots()),
		memory: e.MemoryOrUsual(), used: e.UsedMemory() * e.MemoryOrUsual(), written: e.WrittenAnswers(),
		overhead: e.OverheadMemory(), prefillRate: e.PrefillRate, rateByAnswers: e.RateByAnswers(), provenRate: e.ProvenRate(), pending: float64(e.Prefill),
	}
}

// fillOf returns the part of the memory that some requests take, given their parts of all contexts and of all sequences. contexts is
// the length of all, in which a shared prefix counts many times. So the memory in use bounds the result.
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

// Limit returns what lower priorities may add to the backend with that key and work. The first call makes it a member. Calls must
// come in the order of their work and times.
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

// Read lets the pacer learn. It expects about one call a second for each member, and takes one reading for each round of them.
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
