package router

import "math"

// copyGains say what makes a copy of the shared prefix cheaper.
type copyGains struct {
	sharers   float64 // see copySharers
	perSharer float64 // see gainPerSharer
}

// novelCost is what it costs the eligible backend i to compute what it lacks.
func (q *selection) novelCost(i int, gains copyGains) float64 {
	d := &q.discount
	f, held, level := &q.states[i], q.held[i], 0
	if f.mirrored {
		level = q.pressure(i, d.c.Pressure)
	}
	cost := d.unsharedCost(held)
	if held < d.sharedBytes {
		cost += max(d.sharedCost(level, held)/gains.sharers-q.laterSharers(i, gains.perSharer, level), 0)
	}
	pressure := float64(level) / pressureLevels * f.usefulShare()
	if q.longest == 0 && f.mirrored && !q.req.Session.Agent { // agents pay Resident
		pressure += pinnedPressure * math.Float64frombits(q.eligible[i].usage.Load())
	}
	return cost * (1 + d.c.Evict*pressure)
}

// pinnedPressure is the pressure of a cache that running requests hold entirely, for a prefix that
// no backend has. Later requests follow that prefix, so one engine would otherwise collect more
// prefixes than it can run at once, long before its mirror is full.
const pinnedPressure = 3

// stallCost is what it costs that the answers on the eligible backend i pause for the request's prefill.
func (q *selection) stallCost(i int) float64 {
	return q.decode.perStall * float64(q.novel(q.held[i])*q.states[i].running())
}
