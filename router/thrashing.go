package router

// A waiting request pins no blocks in vLLM or SGLang. Where running requests fill a cache, each waiter
// therefore overwrites what the last one left, and a follow-up is a miss by the time it runs, however
// recent its locations are.

// waitersToOverwrite is behind how many waiters a conversation counts as lost.
const waitersToOverwrite = 2

// correctForThrashing lowers held and longest by what waiters will overwrite. Running requests pin a shared
// prefix, and a tier keeps what the GPU drops. The correction fades as the emptiest backend fills up,
// since the small chance of a hit is then better than none.
func (q *selection) correctForThrashing() {
	shared := int64(len(q.sharedFan()) * q.router.cfg.BlockSize)
	if q.longest <= shared {
		return
	}
	leastActive := int64(maxRunning)
	for i := range q.states {
		leastActive = min(leastActive, q.states[i].active)
	}
	q.longest = 0
	for i := range q.states {
		if f := &q.states[i]; q.held[i] > shared && f.room > 0 && f.active > f.room && !q.eligible[i].hasTiers() {
			room := float64(f.room)
			waiters := max(float64(f.active)-room/fullUsage, 0)
			roomElsewhere := min(max(2*(1-float64(leastActive)/room), 0), 1)
			lost := int64(min(waiters/waitersToOverwrite, 1) * roomElsewhere * float64(q.held[i]-shared))
			q.held[i] -= lost
			q.thrashing = q.thrashing || lost > 0
		}
		q.longest = max(q.longest, q.held[i])
	}
}
