package admission

import "time"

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

func (r *request) fitsAtHome(h Home) bool {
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

func (w *Waiter) passUp(now time.Time) {
	if w.passedUp.IsZero() {
		w.passedUp = now
	}
}
