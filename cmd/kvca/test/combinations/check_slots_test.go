package combinations

import (
	"fmt"
	"math"
	"slices"
	"time"
)

const (
	// lookEvery is the interval at which the checks sample the running and queued requests.
	lookEvery = 100 * time.Millisecond
	// maxIdleTime is how long a slot may stay free while a request is queued. A node may learn of
	// the free slot only from a peer's next report, or from the engine's next metrics.
	maxIdleTime = 3 * time.Second
)

// turn is a request of a calm seed that an engine has served. It counts as waiting until it reached
// the engine.
type turn struct {
	*request
	engine           *engineHost
	waiting, running span
}

func (s span) length() time.Duration          { return s.to - s.from }
func (s span) contains(at time.Duration) bool { return s.from <= at && at < s.to }

// within returns the number of seconds for which s overlaps with o.
func (s span) within(o span) float64 { return max(min(s.to, o.to)-max(s.from, o.from), 0).Seconds() }

// sideHistory has the requests that one group of engines has served.
type sideHistory struct {
	*world
	engines []*engineHost
	slots   int
	turns   []turn
	moments []moment
}

// moment is one sample of the running and the queued requests.
type moment struct {
	at               time.Duration
	running, waiting []turn
}

func countTurns(turns []turn, counts func(turn) bool) (n int) {
	for _, t := range turns {
		if counts(t) {
			n++
		}
	}
	return n
}

func ofTenant(tenant *tenantSpec) func(turn) bool {
	return func(t turn) bool { return t.tenant == tenant }
}
func onEngine(e *engineHost) func(turn) bool { return func(t turn) bool { return t.engine == e } }

// checkQueue checks the queue in a calm seed with --max-active, separately for the canary group and
// for the other engines.
func (w *world) checkQueue() {
	for _, group := range []any{nil, trialGroup} {
		h := w.historyOf(side{mainModel, group})
		if h.slots == 0 || len(h.turns) == 0 {
			continue
		}
		h.checkSideSlots()
		h.checkEngineSlots()
		h.checkIdleSlots()
		h.checkReservedTurns()
		h.checkClasses()
		h.checkUsers()
		h.checkShares()
	}
}

func (w *world) historyOf(s side) *sideHistory {
	h := &sideHistory{world: w}
	for _, e := range w.fleet {
		if s.has(e) {
			h.engines = append(h.engines, e)
			h.slots += w.slotsOf(e.engineSpec)
		}
	}
	var end time.Duration
	for _, r := range w.requests {
		if v := w.answering(r); v != nil && s.has(v.engine) && !r.fresh {
			h.turns = append(h.turns, turn{r, v.engine, span{r.from, v.from}, v.span})
			end = max(end, v.to)
		}
	}
	for at := time.Duration(0); at < end && h.slots > 0; at += lookEvery {
		m := moment{at: at}
		for _, t := range h.turns {
			if t.running.contains(at) {
				m.running = append(m.running, t)
			} else if t.waiting.contains(at) {
				m.waiting = append(m.waiting, t)
			}
		}
		h.moments = append(h.moments, m)
	}
	return h
}

// stretches returns the periods in which holds was true for every sample.
func (h *sideHistory) stretches(holds func(moment) bool) (list []span) {
	held := false
	for _, m := range h.moments {
		before := held
		held = holds(m)
		if held && !before {
			list = append(list, span{from: m.at})
		}
		if held {
			list[len(list)-1].to = m.at + lookEvery
		}
	}
	return list
}

func longestSpan(list []span) (longest span) {
	for _, s := range list {
		if s.length() > longest.length() {
			longest = s
		}
	}
	return longest
}

// checkSideSlots checks how far a group exceeds its slots while requests are queued. It uses the
// mean, because a cluster may exceed the slots by a few in a burst.
func (h *sideHistory) checkSideSlots() {
	excess, looks := 0, 0
	for _, m := range h.moments {
		if len(m.waiting) > 0 {
			looks++
			excess += max(countTurns(m.running, func(t turn) bool { return !t.pinned })-h.slots, 0)
		}
	}
	if time.Duration(looks)*lookEvery >= backlogTime/2 {
		h.expectAtMost(promiseSideSlots, float64(excess)/float64(looks), 0.5+0.1*float64(h.slots),
			"the mean number of requests beyond the %d slots of %s's side", h.slots, h.engines[0].id)
	}
}

func (h *sideHistory) checkEngineSlots() {
	for _, e := range h.engines {
		slots := h.slotsOf(e.engineSpec)
		over := longestSpan(h.stretches(func(m moment) bool { return countTurns(m.running, onEngine(e)) > slots }))
		h.expect(promiseEngineSlots, over.length() <= lookEvery, "%s had more requests than its %d slots from %v", e.id, slots, over)
	}
}

// reserveOf returns the size of a tenant's reserve in slots, not rounded. It is a percentage of the
// slots that the tenant may use.
func (h *sideHistory) reserveOf(t *tenantSpec) float64 {
	slots := 0
	for _, e := range h.engines {
		if t.Models == nil || slices.ContainsFunc(t.Models, e.serves) {
			slots += h.slotsOf(e.engineSpec)
		}
	}
	return float64(slots*t.Reserved) / 100
}

// mayIdle returns how many slots may be free because of reserves: the unused reserves, rounded up,
// plus one.
func (h *sideHistory) mayIdle(m moment) int {
	if !h.hasReserves() {
		return 0
	}
	unused := 0.0
	for _, t := range h.tenants {
		unused += max(h.reserveOf(t)-float64(countTurns(m.running, ofTenant(t))), 0)
	}
	return int(math.Ceil(unused)) + 1
}

func (s *scenario) hasReserves() bool {
	return slices.ContainsFunc(s.tenants, func(t *tenantSpec) bool { return t.Reserved > 0 })
}

// takesAnySlot reports whether a request has no reason to wait for a particular engine.
func takesAnySlot(t turn) bool { return t.previous == nil && !t.pinned && t.model == mainModel }

// checkIdleSlots checks that no slot stays free while a request is queued. It counts free slots in
// two ways: for the whole group, where an overfull engine offsets another's free slots, and for
// each engine.
func (h *sideHistory) checkIdleSlots() {
	ofSide := promiseSideBusy
	if h.hasReserves() {
		ofSide = promiseReserveSize
	}
	h.checkIdle(ofSide, func(m moment) int { return h.slots - len(m.running) })
	h.checkIdle(promiseEngineBusy, func(m moment) (free int) {
		for _, e := range h.engines {
			free += max(h.slotsOf(e.engineSpec)-countTurns(m.running, onEngine(e)), 0)
		}
		return free
	})
}

func (h *sideHistory) checkIdle(p promise, freeSlots func(moment) int) {
	hasWaiter := func(m moment) bool { return slices.ContainsFunc(m.waiting, takesAnySlot) }
	if longestSpan(h.stretches(hasWaiter)).length() <= maxIdleTime {
		return
	}
	idle := longestSpan(h.stretches(func(m moment) bool { return hasWaiter(m) && freeSlots(m) > h.mayIdle(m) }))
	h.expectAtMost(p, idle.length().Seconds(), maxIdleTime.Seconds(), "seconds with a waiter beside a free slot, from %v; %v", idle, h.describe(idle.from))
}

// describe lists the requests that held the slots at the given time.
func (h *sideHistory) describe(at time.Duration) string {
	m := h.moments[at/lookEvery]
	text := fmt.Sprintf("%d wait for %d slots, and these run:", len(m.waiting), h.slots)
	for _, t := range m.running {
		text += fmt.Sprintf(" %d (%s on %s)", t.number, t.tenantName(), t.engine.id)
	}
	return text
}

// checkReservedTurns checks that a request does not wait if its tenant's reserve has a whole slot
// free for it.
func (h *sideHistory) checkReservedTurns() {
	for _, t := range h.turns {
		if t.tenant == nil || t.tenant.Reserved == 0 {
			continue
		}
		beside := countTurns(h.turns, func(other turn) bool { return other.tenant == t.tenant && other.overlaps(t.waiting) })
		if float64(beside) <= h.reserveOf(t.tenant) {
			h.expectAtMost(promiseReserve, t.waiting.length().Seconds(), 1, "seconds of waiting; %s; %v", h.describe(t.from), t.request)
		}
	}
}
