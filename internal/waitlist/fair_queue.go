package waitlist

import (
	"math"
	"time"
)

// maxIdle is how many tenants without waiters are remembered in each class of a pool.
const maxIdle = 4096

// fairQueue shares the time of the slots among the tenants of one class of one pool.
//
// A tenant's tag grows by the slots that it holds, each second, divided by its weight. The lowest tag goes
// next. A tenant that begins to wait starts no lower than the clock, the lowest tag of those that wait:
// it saves nothing up while idle, but its earlier use still counts.
//
// Nothing tells how long an answer will last. So next adds a usual duration for each slot that a tenant
// holds. Otherwise a tenant that is a little behind would get every slot that becomes free, and the
// tenants would have the whole fleet in turns.
type fairQueue struct {
	clock    float64
	flows    map[string]*flow // by tenant, idle ones included
	busy     []*flow          // those with waiters
	lastTurn uint64           // the group's count of turns at the last admission
}

// moment is the time of a step, with the most slot-seconds by which a tenant can be ahead then.
type moment struct {
	now     time.Time
	maxLead float64
}

// settle brings f's tag up to date.
func (q *fairQueue) settle(f *flow, at moment) {
	if f.held > 0 && at.now.After(f.settled) {
		used := float64(f.held) * at.now.Sub(f.settled).Seconds()
		f.tag = min(f.tag+used/f.weight, max(f.tag, q.clock+at.maxLead/f.weight))
	}
	f.settled = at.now
}

// advance brings the clock up to date.
func (q *fairQueue) advance(at moment) {
	if len(q.busy) == 0 {
		return
	}
	lowest := math.Inf(1)
	for _, f := range q.busy {
		q.settle(f, at)
		lowest = min(lowest, f.tag)
	}
	q.clock = max(q.clock, lowest)
}

// next returns the next of the tenants' first waiters that accepts takes, or nil. usualHold is in seconds.
func (q *fairQueue) next(at moment, usualHold float64, accepts func(*Entry) bool) (next *Entry) {
	var lowest float64
	for _, f := range q.busy {
		q.settle(f, at)
		key := f.tag + float64(f.held)*usualHold/f.weight
		if (next == nil || key < lowest || key == lowest && f.first.seq < next.seq) && accepts(f.first) {
			next, lowest = f.first, key
		}
	}
	return next
}

// setHeld records how many slots a tenant holds from now on.
func (q *fairQueue) setHeld(tenant string, held int, at moment) {
	if f := q.flows[tenant]; f != nil {
		q.settle(f, at)
		f.held = held
	}
}

// insert adds e, whose tenant holds so many slots.
func (q *fairQueue) insert(e *Entry, held int, at moment) {
	f := q.flow(e.Tenant)
	q.settle(f, at)
	f.weight = e.Weight
	f.held = held
	if f.first == nil {
		q.advance(at)
		f.tag = max(f.tag, q.clock)
		f.index = len(q.busy)
		q.busy = append(q.busy, f)
	}
	f.link(e, f.last)
}

func (q *fairQueue) remove(e *Entry) {
	f := e.flow
	f.unlink(e)
	if f.first != nil {
		return
	}
	end := len(q.busy) - 1
	q.busy[f.index] = q.busy[end]
	q.busy[f.index].index = f.index
	q.busy[end] = nil
	q.busy = q.busy[:end]
	if q.isEven(f) {
		delete(q.flows, f.tenant)
	} else if len(q.flows)-len(q.busy) > maxIdle {
		q.forgetIdle()
	}
}

// isEven reports whether a flow would be made anew just as it is.
func (q *fairQueue) isEven(f *flow) bool { return f.held == 0 && f.tag <= q.clock }

// forgetIdle drops the idle flows that are even, or all idle flows if that is not enough.
func (q *fairQueue) forgetIdle() {
	for _, all := range []bool{false, true} {
		for tenant, f := range q.flows {
			if f.first == nil && (all || q.isEven(f)) {
				delete(q.flows, tenant)
			}
		}
		if len(q.flows)-len(q.busy) <= maxIdle/2 {
			return
		}
	}
}

func (q *fairQueue) flow(tenant string) *flow {
	f := q.flows[tenant]
	if f == nil {
		if q.flows == nil {
			q.flows = make(map[string]*flow)
		}
		f = &flow{tenant: tenant}
		q.flows[tenant] = f
	}
	return f
}
