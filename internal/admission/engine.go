package admission

import "kvca/internal/room"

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

// Engine is one reading of an engine. A decision changes it, so it serves only one.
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
	// blockedFor is the highest priority that has to keep off it, or 0 for none. See rivalOf.
	blockedFor room.Priority
}

// slotsID is the same for the readings whose requests compete for slots.
type slotsID struct{ key, model uint64 }

func (e *Engine) slotsID() slotsID { return slotsID{e.Key, e.Model} }

// notQueued is the saving of a request that must not wait inside the engine.
const notQueued = -1

// fits returns how many requests with that need have room, beside some further ones. Unless saved is notQueued, it is the argument
// of room.Engine.FitsQueued.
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
	state.Prompts += e.Unsized * n.Prompt
	state.Answers += e.Unsized * n.Answer
	state.Sequences += e.Unsized * max(n.Sequences-1, 0)
	for _, other := range further {
		state.Add(other)
	}
	return state
}

// isOpen reports whether the smallest request of that priority would fit.
func (e *Engine) isOpen(p room.Priority) bool {
	return e.Role != Prefill && e.fits(room.Need{Rank: p}, e.likely, notQueued) > 0
}

// rivalOf makes one priority of all that leave no headroom.
func rivalOf(p room.Priority) room.Priority { return max(p, room.First) }

func (e *Engine) isBlockedFor(p room.Priority) bool {
	return e.blockedFor != 0 && rivalOf(p) >= e.blockedFor
}

func (e *Engine) block(p room.Priority) {
	if !e.isBlockedFor(p) {
		e.blockedFor = rivalOf(p)
	}
}

// unitsWith returns the room.Units that would be in use with a further request.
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

// lendSlots chooses the one engine on which a request with several sequences may take slots of the headroom. Such requests leave a
// remainder on each engine, which would else idle up to half of the slots. All nodes choose alike.
func lendSlots(engines []*Engine, n room.Need) {
	var all int64
	var borrower *Engine
	for _, e := range engines {
		e.BorrowsSlots = false
		if n.Sequences <= 1 || !n.Rank.LeavesHeadroom() || e.Role == Prefill {
			continue
		}
		state := e.with(n, e.likely)
		spare, couldBorrow := state.SpareSlots(n)
		all += spare
		if couldBorrow && (borrower == nil || e.Key < borrower.Key) {
			borrower = e
		}
	}
	if borrower != nil && all >= n.Sequences {
		borrower.BorrowsSlots = true
	}
}
