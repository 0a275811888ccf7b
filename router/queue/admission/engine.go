package admission

import (
	"time"

	"kvca/router/queue/room"
	"kvca/state/queuemsg"
)

// Role is an engine's part in a request that may be split.
type Role uint8

// The roles.
const (
	Whole   Role = iota // it can compute the prompt and the answer
	Decode              // it always leaves the prompt to a Prefill engine
	Prefill             // it computes prompts only
	Either              // it is Whole, but leaves a prompt to a Prefill engine if that is cheaper, or by room.Engine.WantsSplit
)

// RunningPrefixes knows what the running requests of all nodes keep in one engine's memory.
type RunningPrefixes interface {
	// Runs reports whether a request begins with the prefix of that hash.
	Runs(hash uint64) bool
}

// Engine is one reading of an engine. Decisions change it, so it serves only one Scheduler or one call of GrantAlone.
type Engine struct {
	room.Engine
	// Key is ring.Key of the backend's ID.
	Key uint64
	// Model is 0 unless the backend has slots for each model. The reading is then of one model's slots, and leaves out OtherRequests.
	Model         uint64
	OtherRequests int64
	// HasSlotsOnly says that --max-active is a number. Of room.Engine only Slots and Foreign count then.
	HasSlotsOnly bool
	// Requests counts those of the gateway. Unsized of them have just been booked, and their memory is not known yet.
	Requests, Unsized int64
	// Role goes with Transfer, which is equal for engines that work together.
	Role     Role
	Transfer string
	// SecondsPerEnd is the time between the ends of two requests while the engine is full.
	SecondsPerEnd float64
	// Prefixes is nil if its requests share no memory.
	Prefixes RunningPrefixes
	// HomeWaiters counts the requests ahead that wait for just this engine. A Scheduler counts them itself.
	HomeWaiters int64

	// likely has the needs of the pending grants that count here, but may choose another engine.
	likely []room.Need
	// isTaken says that it fails when full, and has a pending grant. Its owner counts requests, whatever their size.
	isTaken bool
	notes
}

// notes are what a Scheduler keeps of an engine from one reading to the next.
type notes struct {
	// block is set only during a pass.
	block block
	// parked are the waiters that wait for just this engine, in the order of their parking.
	parked []*Waiter
	// asked has the latest answers of Prefixes since the last reading.
	asked []askedPrefix
	// readIn is the number of the call of Schedule that has last read it, at readAt.
	readIn uint64
	readAt time.Time
	// lacksClaims says that the pending grants have yet to be added to the reading.
	lacksClaims bool
	// needsReview says that it is in readings.toReview.
	needsReview bool
}

// slotsID is the same for the readings whose requests compete for slots.
type slotsID struct{ key, model uint64 }

func (e *Engine) slotsID() slotsID { return slotsID{e.Key, e.Model} }

// askedPrefix is an answer of RunningPrefixes.
type askedPrefix struct {
	hash uint64
	runs bool
}

// runs reports whether one of e's requests begins with a prefix. Each pass asks that for the same first waiters, and it takes two locks,
// so a Scheduler's engine keeps the answers.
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

// notQueued is the value of the argument saved for a request that must not wait in the engine's own queue.
const notQueued = -1

// fits returns how many requests with that need have room, beside some further ones. A need is what a request takes of memory, prefill and
// slots. Unless saved is notQueued, the request may also wait in the engine's own queue, since it has so many bytes less to prefill here
// than elsewhere.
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

// with counts some further requests, and takes the unsized ones to have the need n.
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

// rivalOf returns the priority at which a request competes for an engine. A greater value is a lower priority. room.Alone, room.Equal and
// room.First have no priority above them, so they all count as First.
func rivalOf(p room.Priority) room.Priority { return max(p, room.First) }

// block keeps an engine's next room for a waiter that does not fit yet. It is the highest priority that has to keep off the engine, as all
// lower ones do. 0 stops none.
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
