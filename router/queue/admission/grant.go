package admission

import (
	"cmp"
	"slices"
	"time"

	"kvca/router/queue/room"
	"kvca/state/queuemsg"
)

// Grant lists the engines among which the router chooses, sorted by key. Under --max-active auto it includes prefill
// engines.
type Grant []queuemsg.GrantedEngine

// Find returns an engine's limit, if the grant lists the engine. The node that books the engine's requests rejects this
// request if the engine already has that many of the gateway's requests. A limit of 0 means no limit.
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

// GrantAlone returns the grant for a request while no other request is queued, or nil if no engine has capacity.
// awaited is a full home that is worth waiting for, or nil. A home is worth waiting for if the expected wait is less
// than the time that the home saves.
func GrantAlone(d *Demand, engines []Engine) (g Grant, awaited *queuemsg.Home) {
	r := request{Demand: d, pool: poolOf(engines)}
	if home, saves := r.awaitedHome(1); home != nil {
		awaited = &queuemsg.Home{Key: home.Key, Saves: saves}
	}
	return r.findRoom(nil).grant(), awaited
}

// CountRoom returns how many requests with need n fit on the engines in total.
func CountRoom(n room.Need, engines []Engine) (requests int) {
	r := request{Demand: &Demand{Need: n}, pool: poolOf(engines)}
	for _, o := range r.listOptions(nil) {
		requests += o.fits
	}
	return requests
}

// request is a demand together with the engines of its pool.
type request struct {
	*Demand
	pool *pool
	// class is the waiter's priority class.
	class int
	// isUrgent allows the request to use blocked engines.
	isUrgent bool
	// hasRivals says that other requests wait in the same pool.
	hasRivals bool
	// blockedPools has the large pools that the current pass has blocked as a whole.
	blockedPools []*pool
}

func (r *request) mayUse(e *Engine) bool {
	return (r.isUrgent || r.isNextOn(e)) && (r.MaySplit || e.Role != Prefill) && !r.pool.isReserved(e)
}

// isNextOn reports whether no other waiter comes first on e.
func (r *request) isNextOn(e *Engine) bool {
	return !r.isBlockedOn(e) && !isBehind(e.parked, r.class, r.Need.Priority)
}

// isBlockedOn reports whether an earlier waiter of this pass keeps the request off e.
func (r *request) isBlockedOn(e *Engine) bool {
	blocks := func(p *pool) bool { return p.block.stops(r.Need.Priority) && p.find(e.Key) == e }
	return e.block.stops(r.Need.Priority) || slices.ContainsFunc(r.blockedPools, blocks)
}

// lendSlots chooses one engine on which a request with several sequences may take slots from the headroom. Such
// requests leave a remainder of unused slots on each engine, which could otherwise idle up to half of all slots.
// Borrowing is allowed only if the remainders add up to the whole request. All nodes choose the same engine.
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
	// fits is the number of such requests that fit. spare is the number that fit in addition to the likely pending
	// grants.
	fits, spare int
}

// count sets fits and spare. saved is as for Engine.fits.
func (o *option) count(saved int64) {
	o.fits = o.Engine.fits(o.need, nil, saved)
	o.spare = o.fits
	if len(o.likely) > 0 {
		o.spare = o.Engine.fits(o.need, o.likely, saved)
	}
}

// countAsSplit sets fits and spare for a request whose prompt a prefill engine computes.
func (o *option) countAsSplit() {
	saved := o.need.Prefill
	o.need.Prefill = 0
	o.count(saved)
}

type options []option

// listOptions returns the candidates that the request may use, including full ones. It reuses the memory of scratch.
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
	var transfers []string // of the prefill engines that have capacity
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

// findRoom returns the engines on which the request fits, or none if it has to wait. While any engine has capacity, the
// result may also include full engines in whose own queue the request can wait, as it could without a limit. Spilling
// every request to an engine with free memory would evict all paused conversations from their caches.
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

// mayQueue reports whether the request may wait inside an engine on which it has need n. It may if the engine has most
// of its prompt cached, if it competes with no other waiter or class, or if room.Need.MayJoinAnyQueue.
func (r *request) mayQueue(n room.Need) bool {
	isUncontested := (n.Priority == room.Alone || n.Priority == room.Equal) && !r.hasRivals
	return isUncontested || n.MayJoinAnyQueue() || n.IsMostlyCached()
}

// likeliest returns the option that the router will probably choose, among the prefill engines or among the other
// engines. It returns nil if no option has spare capacity.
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

// claims returns the capacity that a grant of these options takes while it is pending.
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

// grant converts the options into a Grant, or nil if there are none. An engine with a certain claim is limited only by
// its slots. Otherwise a smaller request that is booked first could take the claimed capacity away.
func (all options) grant(claims ...claim) (g Grant) {
	for _, o := range all {
		limit := int(o.Requests) + o.fits
		isCertain := slices.ContainsFunc(claims, func(c claim) bool { return c.isCertain && c.key == o.Key })
		if isCertain && !o.HasSlotsOnly && !o.FailsWhenFull {
			limit = int(o.Slots)
		}
		if limit > 0 { // the node that books the engine counts the requests of all models
			limit += int(o.OtherRequests)
		}
		g = append(g, queuemsg.GrantedEngine{Key: o.Key, Limit: limit})
	}
	slices.SortFunc(g, func(a, b queuemsg.GrantedEngine) int { return cmp.Compare(a.Key, b.Key) })
	return g
}

// homeWaitFactor bounds the wait for a home while other requests use the free capacity, as a multiple of the time that
// the home saves. It is far above 1, because in a full fleet a prompt that is computed twice delays all queued
// requests. In the simulator, conversations take 40 to 90 % longer with a factor of 1, and a factor above 50 gains
// nothing.
const homeWaitFactor = 50

// awaitedHome returns the full home that is most worth waiting for, and the time that it saves compared with the best
// engine that has capacity. A home is worth waiting for if the expected wait is less than factor times that saving.
// awaitedHome returns nil if there is no such home.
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

// hasRoomAtHome reports whether the request fits on e, ignoring other waiters for e.
func (r *request) hasRoomAtHome(e *Engine) bool {
	n, saved := r.NeedOn(e), int64(notQueued)
	if r.mayQueue(n) {
		saved = max(r.Need.Prefill-n.Prefill, 0)
	}
	return e.fits(n, e.likely, saved) > 0
}

// secondsUntilRoom estimates how long a new waiter has to wait for a full engine.
func (e *Engine) secondsUntilRoom() float64 {
	ends := e.homeWaiters + int64(len(e.parked)) + 1
	if e.HasSlotsOnly {
		ends += max(e.Requests+e.Foreign-e.Slots, 0)
	}
	return float64(ends) * e.SecondsPerEnd
}

// mayWaitOn reports whether a waiter may keep waiting for its home, if such a wait may last for longest.
func (w *Waiter) mayWaitOn(longest time.Duration, now time.Time) bool {
	return w.passedUp.IsZero() || now.Before(w.endOfWait(longest))
}

// endOfWait returns when a waiter stops waiting for its home, counted from when it first declined another engine. At
// least half of the time that it then had left is kept for waiting for any engine.
func (w *Waiter) endOfWait(longest time.Duration) time.Time {
	if !w.GivesUp.IsZero() {
		longest = min(longest, w.GivesUp.Sub(w.passedUp)/2)
	}
	return w.passedUp.Add(longest)
}

// passUp records when the waiter first declines free capacity in order to wait for its home.
func (w *Waiter) passUp(now time.Time) {
	if w.passedUp.IsZero() {
		w.passedUp = now
	}
}
