package admission

import (
	"cmp"
	"slices"
	"time"

	"kvca/router/queue/room"
	"kvca/state/queuemsg"
)

// Grant has the engines among which the router chooses, sorted by key. Prefill engines are among them under --max-active auto.
type Grant []queuemsg.GrantedEngine

// Find returns an engine's limit, if the grant has the engine. That is the number of the gateway's requests at which the engine's owner,
// the node that books them, refuses this one. 0 is no limit.
func (g Grant) Find(key uint64) (limit int, isGranted bool) {
	i, isGranted := slices.BinarySearchFunc(g, key, func(e queuemsg.GrantedEngine, key uint64) int { return cmp.Compare(e.Key, key) })
	if !isGranted {
		return 0, false
	}
	return g[i].Limit, true
}

// Has reports whether the grant has the engine with that key.
func (g Grant) Has(key uint64) bool {
	_, isGranted := g.Find(key)
	return isGranted
}

// GrantAlone returns the grant of a request while no other one waits, or nil if no engine has room. awaited is a full home that should
// have room within waitFactor times what it saves against the granted engines, or nil.
func GrantAlone(d *Demand, engines []Engine, waitFactor float64) (g Grant, awaited *queuemsg.Home) {
	r := request{Demand: d, pool: poolOf(engines)}
	if home, saves := r.awaitedHome(waitFactor); home != nil {
		awaited = &queuemsg.Home{Key: home.Key, Saves: saves}
	}
	return r.findRoom(nil).grant(), awaited
}

// CountRoom returns how many requests with that need the engines have room for.
func CountRoom(n room.Need, engines []Engine) (requests int) {
	r := request{Demand: &Demand{Need: n}, pool: poolOf(engines)}
	for _, o := range r.listOptions(nil) {
		requests += o.fits
	}
	return requests
}

// request is a demand before the engines of its pool.
type request struct {
	*Demand
	pool *pool
	// class is that of its waiter.
	class int
	// isUrgent lets it use blocked engines.
	isUrgent bool
	// hasRivals says that other requests wait.
	hasRivals bool
	// blockedPools are the large pools that its pass has blocked as a whole.
	blockedPools []*pool
}

func (r *request) mayUse(e *Engine) bool {
	return (r.isUrgent || r.isNextOn(e)) && (r.MaySplit || e.Role != Prefill) && !r.pool.isReserved(e)
}

// isNextOn reports whether no other waiter comes first on e.
func (r *request) isNextOn(e *Engine) bool {
	return !r.isBlockedOn(e) && !isBehind(e.parked, r.class, r.Need.Priority)
}

// isBlockedOn reports whether a waiter that this pass has met keeps the request off e.
func (r *request) isBlockedOn(e *Engine) bool {
	blocks := func(p *pool) bool { return p.block.stops(r.Need.Priority) && p.find(e.Key) == e }
	return e.block.stops(r.Need.Priority) || slices.ContainsFunc(r.blockedPools, blocks)
}

// lendSlots chooses the one engine on which a request with several sequences may take slots of the headroom. Such requests leave a
// remainder on each engine, which would else idle up to half of the slots. All nodes choose alike.
func (r *request) lendSlots(candidates []*Engine) {
	var all int64
	var borrower *Engine
	for _, e := range candidates {
		e.BorrowsSlots = false
		if r.Need.Sequences <= 1 || !r.Need.Priority.LeavesHeadroom() || e.Role == Prefill {
			continue
		}
		state := e.with(r.Need, e.likely)
		spare, couldBorrow := state.SpareSlots(r.Need)
		all += spare
		if couldBorrow && (borrower == nil || e.Key < borrower.Key) {
			borrower = e
		}
	}
	if borrower == nil {
		return
	}
	if r.pool.isLarge {
		all = r.pool.spareSlots(r.class, r.Need.Priority)
	}
	borrower.BorrowsSlots = all >= r.Need.Sequences
}

// option is an engine that a request may use.
type option struct {
	*Engine
	need room.Need
	// fits is how many such requests have room, and spare how many beside the grants that are likely to come.
	fits, spare int
}

// count sets fits and spare. Unless saved is notQueued, the request may also wait in the engine's own queue, since it has so many bytes
// less to prefill here than elsewhere.
func (o *option) count(saved int64) {
	o.fits = o.Engine.fits(o.need, nil, saved)
	o.spare = o.fits
	if len(o.likely) > 0 {
		o.spare = o.Engine.fits(o.need, o.likely, saved)
	}
}

// countAsSplit counts the room for the request's answer alone.
func (o *option) countAsSplit() {
	saved := o.need.Prefill
	o.need.Prefill = 0
	o.count(saved)
}

type options []option

// listOptions returns the candidates that the request may use, full ones too, in the memory of scratch.
func (r *request) listOptions(scratch options) options {
	candidates := r.candidates()
	all := slices.Grow(scratch[:0], len(candidates))
	r.lendSlots(candidates)
	for _, e := range candidates {
		if r.mayUse(e) {
			o := option{Engine: e, need: r.NeedOn(e)}
			o.count(notQueued)
			all = append(all, o)
		}
	}
	var transfers []string // of the prefill engines with room
	for _, o := range all {
		if o.Role == Prefill && o.spare > 0 && !slices.Contains(transfers, o.Transfer) {
			transfers = append(transfers, o.Transfer)
		}
	}
	for i := range all {
		if o := &all[i]; o.Role == Either && slices.Contains(transfers, o.Transfer) && o.WantsSplit(o.need) {
			o.countAsSplit()
		}
	}
	return slices.DeleteFunc(all, func(o option) bool { return r.isSplitOn(o.Engine) && !slices.Contains(transfers, o.Transfer) })
}

// findRoom returns the engines on which the request fits, or none if it has to wait. While any engine has room, the router may also
// prefer the queue of a full one, as it does without a limit. Filling every engine to the brim would push all paused conversations
// out of their caches.
func (r *request) findRoom(scratch options) options {
	all := r.listOptions(scratch)
	best := all.likeliest(false)
	if best == nil {
		return all[:0]
	}
	for i := range all {
		if o := &all[i]; o.fits == 0 && r.mayQueue(o.need) {
			o.count(max(best.need.Prefill-o.need.Prefill, 0))
		}
	}
	return slices.DeleteFunc(all, func(o option) bool { return o.fits == 0 })
}

// mayQueue reports whether the request may wait inside an engine on which it has that need: if the engine has most of its prompt,
// if it competes with no other waiter and no other class, or if it may join any queue.
func (r *request) mayQueue(n room.Need) bool {
	isUncontested := (n.Priority == room.Alone || n.Priority == room.Equal) && !r.hasRivals
	return isUncontested || n.MayJoinAnyQueue() || n.IsMostlyCached()
}

// likeliest returns the prefill engine or the other engine that the router will probably choose, or nil if none has spare room.
func (all options) likeliest(isPrefill bool) (best *option) {
	for i := range all {
		o := &all[i]
		if o.spare == 0 || (o.Role == Prefill) != isPrefill {
			continue
		}
		if best == nil || cmp.Or(cmp.Compare(o.need.Prefill, best.need.Prefill), best.spare-o.spare) < 0 {
			best = o
		}
	}
	return best
}

// claims returns where a grant of these options counts while it is pending.
func (all options) claims() (claims []claim) {
	for _, isPrefill := range [...]bool{false, true} {
		best := all.likeliest(isPrefill)
		if best == nil {
			continue
		}
		isAlternative := func(o option) bool { return o.Engine != best.Engine && (o.Role == Prefill) == isPrefill }
		claims = append(claims, claim{slotsID: best.slotsID(), need: best.need, isCertain: !slices.ContainsFunc(all, isAlternative)})
	}
	return claims
}

// grant returns nil for no options. An engine with a certain claim needs no limit but its slots, or a smaller request that is booked
// sooner would take the room away.
func (all options) grant(claims ...claim) (g Grant) {
	for _, o := range all {
		limit := int(o.Requests) + o.fits
		isCertain := slices.ContainsFunc(claims, func(c claim) bool { return c.isCertain && c.key == o.Key })
		if isCertain && !o.HasSlotsOnly && !o.FailsWhenFull {
			limit = int(o.Slots)
		}
		if limit > 0 { // the engine's owner counts the requests of all models
			limit += int(o.OtherRequests)
		}
		g = append(g, queuemsg.GrantedEngine{Key: o.Key, Limit: limit})
	}
	slices.SortFunc(g, func(a, b queuemsg.GrantedEngine) int { return cmp.Compare(a.Key, b.Key) })
	return g
}

// HomeWaitFactor bounds the wait for a home while other requests use the free room, as a multiple of what the home saves. In a
// full fleet a prompt that is computed twice delays all that wait, the request's own follow-up too. In the simulator, tenants'
// conversations take 40 to 90 % longer at 1, and more than 50 gains nothing.
const HomeWaitFactor = 50

// awaitedHome returns the full home that gains the request most, if the wait for it should be shorter than factor times what it saves
// against the homes with room and all other engines. Otherwise it returns nil.
func (r *request) awaitedHome(factor float64) (awaited *Engine, saves time.Duration) {
	var atOnce time.Duration
	for _, h := range r.Homes {
		if h.Saves > atOnce && r.fitsAtHome(h) {
			atOnce = h.Saves
		}
	}
	mostGain := 0.0
	for _, h := range r.Homes {
		e := r.pool.find(h.Key)
		if e == nil {
			continue
		}
		if gain := factor*(h.Saves-atOnce).Seconds() - e.secondsUntilRoom(); gain > mostGain {
			mostGain = gain
			awaited, saves = e, h.Saves-atOnce
		}
	}
	return awaited, saves
}

func (r *request) fitsAtHome(h queuemsg.Home) bool {
	e := r.pool.find(h.Key)
	return e != nil && r.mayUse(e) && r.hasRoomAtHome(e)
}

// hasRoomAtHome reports whether the request fits on e, whatever other waiters want of that.
func (r *request) hasRoomAtHome(e *Engine) bool {
	n, saved := r.NeedOn(e), int64(notQueued)
	if r.mayQueue(n) {
		saved = max(r.Need.Prefill-n.Prefill, 0)
	}
	return e.fits(n, e.likely, saved) > 0
}

// secondsUntilRoom is the expected wait of one more waiter for a full engine.
func (e *Engine) secondsUntilRoom() float64 {
	ends := e.HomeWaiters + int64(len(e.parked)) + 1
	if e.HasSlotsOnly {
		ends += max(e.Requests+e.Foreign-e.Slots, 0)
	}
	return float64(ends) * e.SecondsPerEnd
}

// mayWaitOn reports whether a waiter has passed up room for less than so long.
func (w *Waiter) mayWaitOn(longest time.Duration, now time.Time) bool {
	return w.passedUp.IsZero() || now.Before(w.endOfWait(longest))
}

// endOfWait returns when a waiter that has passed up room has done that for so long. Half of the time that it had left at first is
// for a wait for any engine.
func (w *Waiter) endOfWait(longest time.Duration) time.Time {
	if !w.GivesUp.IsZero() {
		longest = min(longest, w.GivesUp.Sub(w.passedUp)/2)
	}
	return w.passedUp.Add(longest)
}

// passUp notes when the waiter first leaves free room to others in order to wait for its home.
func (w *Waiter) passUp(now time.Time) {
	if w.passedUp.IsZero() {
		w.passedUp = now
	}
}
