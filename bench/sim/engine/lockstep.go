package engine

import (
	"slices"
	"sync"
	"time"
)

// Lockstep joins data-parallel ranks that share a model's experts, and so begin and end every step
// together. A long prompt on one rank then delays the tokens of all. The ranks may belong to
// several servers, which must have the same Speedup. A rank takes part from its server's Start
// until its end. The zero value is ready for use.
type Lockstep struct {
	// Shared is the part of a rank's work that spreads evenly over all ranks, from 0 to 1. For the
	// rest of the work, all ranks wait for the slowest one. With 0.5, two ranks whose steps would
	// take 10 and 50 ms both take 40. This division is assumed, not measured.
	Shared float64

	mu       sync.Mutex // is also the lock of each rank's driver
	ranks    []*driver
	start    time.Time // of the clock that all ranks share
	stepping bool
	stepEnd  time.Duration
}

// join gives a rank the group's clock. The caller holds mu.
func (l *Lockstep) join(d *driver) {
	if l.start.IsZero() {
		l.start = d.start
	}
	d.start = l.start
	// An engine on its own batches many decode steps into one run. In a group, each step's length
	// depends on the other ranks.
	d.engine.maxRun = 1
	l.ranks = append(l.ranks, d)
}

func (l *Lockstep) leave(d *driver) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ranks = slices.DeleteFunc(l.ranks, func(other *driver) bool { return other == d })
}

// next returns when the running step ends or the next one begins, and false if all ranks are idle.
// The caller holds mu.
func (l *Lockstep) next() (at time.Duration, ok bool) {
	if l.stepping {
		return l.stepEnd, true
	}
	for _, d := range l.ranks {
		if pending := d.engine.pending; len(pending) > 0 && (!ok || pending[0].ready < at) {
			at, ok = pending[0].ready, true
		}
	}
	return at, ok
}

// advance is Engine.Advance for all ranks. The caller holds mu.
func (l *Lockstep) advance(now time.Duration) {
	for at, ok := l.next(); ok && at <= now; at, ok = l.next() {
		l.beginStep(at)
	}
	for _, d := range l.ranks {
		d.engine.reject(now, d.deliver)
		d.engine.clock = now
	}
}

// beginStep finishes each rank's step and plans its next one. A rank without requests runs an empty
// step, as in vLLM.
func (l *Lockstep) beginStep(at time.Duration) {
	var longest, mean float64
	l.stepping = false
	for _, d := range l.ranks {
		e := d.engine
		if e.run.steps > 0 {
			e.finish(at, d.deliver)
		}
		e.plan(at)
		// own is how long the rank's step would take alone. An empty step costs only the fixed
		// overhead of a step.
		own := e.p.PrefillStep
		if e.run.steps > 0 {
			own = e.run.first
			l.stepping = true
		}
		longest = max(longest, float64(own))
		mean += float64(own) / float64(len(l.ranks))
	}
	l.stepEnd = at + time.Duration(l.Shared*mean+(1-l.Shared)*longest)
}
