package admission

import (
	"time"

	"kvca/router/queue/room"
	"kvca/state/queuemsg"
)

// Role is an engine's part in disaggregated prefill.
type Role uint8

// The roles.
const (
	Whole   Role = iota // computes the prompt and the response
	Decode              // always leaves the prompt to a Prefill engine
	Prefill             // computes only prompts
	Either              // like Whole, but uses a Prefill engine if that is cheaper or if room.Engine.WantsSplit
)

// RunningPrefixes knows what the running requests of all nodes keep in one engine's memory.
type RunningPrefixes interface {
	// Runs reports whether a running request begins with the prefix that has this hash.
	Runs(hash uint64) bool
}

// Engine is a reading: a snapshot of one engine's state. Decisions modify it, so it can serve only one Scheduler or one
// call of GrantAlone.
type Engine struct {
	room.Engine
	// Key is ring.Key of the backend's ID.
	Key uint64
	// Model is 0 unless the backend has separate slots for each model. The reading then covers one model's slots, and
	// OtherRequests counts the requests of the other models.
	Model         uint64
	OtherRequests int64
	// HasSlotsOnly says that --max-active is a fixed number. Then only the fields Slots and Foreign of room.Engine
	// apply.
	HasSlotsOnly bool
	// Requests counts the gateway's requests on the engine. Unsized of them have just been booked, and their memory is
	// not known yet.
	Requests, Unsized int64
	// Role is the engine's part in disaggregated prefill. Engines that can work together have the same Transfer.
	Role     Role
	Transfer string
	// SecondsPerEnd is the time between the ends of two requests while the engine is full.
	SecondsPerEnd float64
	// Prefixes is nil if the engine's requests can't share memory.
	Prefixes RunningPrefixes

	// homeWaiters counts the waiters that the current pass has left waiting for this particular engine.
	homeWaiters int64
	// likely has the needs of the pending grants that will probably choose this engine, but may choose another.
	likely []room.Need
	// isTaken says that the engine fails when full and already has a pending grant. It can't get a second one, because
	// the node that books its requests checks only their number, and not their size.
	isTaken bool
	notes
}

// notes are the Scheduler's own data about an engine, which outlast a reading.
type notes struct {
	// block is set only during a pass.
	block block
	// parked has the waiters that wait for this particular engine, in the order in which they were parked.
	parked []*Waiter
	// asked caches the results of Prefixes.Runs since the last reading.
	asked []askedPrefix
	// readIn is the number of the last call of Schedule that read the engine, and readAt is the time of that call.
	readIn uint64
	readAt time.Time
	// lacksClaims says that the pending grants have yet to be added to the reading.
	lacksClaims bool
	// needsReview says that the engine is in readings.toReview.
	needsReview bool
}

// slotsID is the same for the readings whose requests compete for slots.
type slotsID struct{ key, model uint64 }

func (e *Engine) slotsID() slotsID { return slotsID{e.Key, e.Model} }

// askedPrefix is a cached result of RunningPrefixes.Runs.
type askedPrefix struct {
	hash uint64
	runs bool
}

// runs reports whether one of e's requests begins with a prefix. Each pass asks this for the same first waiters, and
// the lookup takes two locks, so a Scheduler's engine caches the results.
func (e *Engine) runs(hash uint64) bool {
	const maxAsked = 2 * maxMisses * queuemsg.MaxPrefixes
	if e.Prefixes == nil {
		return false
	}
	for _, asked := range e.asked {
		if asked.hash == hash {
			return asked.runs
		}
	}
	runs := e.Prefixes.Runs(hash)
	if e.readIn != 0 {
		e.asked = append(e.asked[:len(e.asked)%maxAsked], askedPrefix{hash, runs})
	}
	return runs
}

// notQueued is passed as the argument saved for a request that must not wait in the engine's own queue.
const notQueued = -1

// fits returns how many requests with need n fit on the engine, in addition to the further requests. saved is how many
// bytes less the request has to prefill here than elsewhere, which allows it to wait in the engine's own queue. Pass
// notQueued to forbid that.
func (e *Engine) fits(n room.Need, further []room.Need, saved int64) int {
	switch {
	case e.HasSlotsOnly:
		return max(int(e.Slots-e.Requests-e.Foreign)-len(further), 0)
	case e.isTaken:
		return 0
	}
	state := &e.Engine
	if e.Unsized > 0 || len(further) > 0 {
		state = new(e.with(n, further))
	}
	if saved != notQueued {
		return state.FitsQueued(n, saved)
	}
	requests, _ := state.Fits(n)
	return requests
}

// with returns the engine's state with the further requests added. It assumes that each unsized request has need n.
func (e *Engine) with(n room.Need, further []room.Need) room.Engine {
	state := e.Engine
	state.AddMemory(n, e.Unsized)
	state.Sequences += e.Unsized * max(n.Sequences-1, 0)
	for _, other := range further {
		state.Add(other)
	}
	return state
}

// isOpen reports whether the smallest request of that priority would fit.
func (e *Engine) isOpen(p room.Priority) bool {
	return e.Role != Prefill && e.fits(room.Need{Priority: p}, e.likely, notQueued) > 0
}

// rivalOf returns the priority at which a request competes for an engine. room.Alone, room.Equal and room.First have no
// higher priority above them, so all three count as First.
func rivalOf(p room.Priority) room.Priority { return max(p, room.First) }

// block reserves an engine's next free capacity for a waiter that does not fit yet. Requests of this priority and of
// all lower priorities must keep off the engine. The value 0 blocks no request.
type block room.Priority

func (b block) stops(p room.Priority) bool { return b != 0 && rivalOf(p) >= room.Priority(b) }

func (b *block) raise(p room.Priority) {
	if !b.stops(p) {
		*b = block(rivalOf(p))
	}
}

// unitsWith returns how full the engine would be with a further request, where room.Units is a whole engine.
func (e *Engine) unitsWith(n room.Need) int64 {
	if e.Memory == 0 {
		return int64(e.Used())
	}
	return int64(e.Used()) + room.Units*n.Prompt/e.Memory
}

// addClaim counts a pending grant.
func (e *Engine) addClaim(c claim) {
	if !c.isCertain {
		e.likely = append(e.likely, c.need)
		return
	}
	e.Add(c.need)
	e.Requests++
	e.isTaken = e.FailsWhenFull
}
