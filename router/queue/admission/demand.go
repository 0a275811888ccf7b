package admission

import (
	"slices"
	"time"

	"kvca/internal/heuristic"
	"kvca/router/queue/room"
	"kvca/state/queuemsg"
)

// Demand describes a request so that any node can calculate its need on any engine. It is immutable. Sizes are in bytes
// of prompt.
type Demand struct {
	// Need applies to an engine that is not a home, and whose running requests have none of the Prefixes in memory.
	Need room.Need
	// Homes has at most queuemsg.MaxHomes engines, the best first. In a large pool, the last ones may be favorites,
	// which save no prefill. A favorite is an engine that routing would choose if all engines had capacity, and is
	// listed so that the scheduler looks at it. Prefixes has at most queuemsg.MaxPrefixes shared prefixes of the
	// prompt, the longest first.
	Homes    []queuemsg.Home
	Prefixes []queuemsg.Prefix
	// MaySplit says that a prefill engine could compute the prompt.
	MaySplit bool
}

// NeedOn returns what the request would take of e. A prefix that e's running requests already have costs neither memory
// nor prefill. With disaggregated prefill, the prefill engine needs no memory for the response, and the decode engine
// computes no prompt.
func (d *Demand) NeedOn(e *Engine) room.Need {
	n := d.Need
	if i := d.homeIndex(e.Key); i >= 0 {
		n.Prefill = d.Homes[i].Prefill
	}
	for _, p := range d.Prefixes {
		if e.runs(p.Hash) {
			n = n.BehindPrefix(room.Length(p.Bytes))
			break
		}
	}
	switch {
	case e.Role == Prefill:
		n.Answer = 0
	case d.isSplitOn(e):
		n.Prefill = 0
	}
	return n
}

func (d *Demand) isSplitOn(e *Engine) bool { return d.MaySplit && e.Role == Decode }

func (d *Demand) homeIndex(key uint64) int {
	return slices.IndexFunc(d.Homes, func(h queuemsg.Home) bool { return h.Key == key })
}

// WithoutWait returns a copy of the demand that accepts any engine with capacity, instead of waiting for a home.
func (d *Demand) WithoutWait() *Demand {
	next := *d
	next.Homes = slices.Clone(d.Homes)
	for i := range next.Homes {
		next.Homes[i].Saves = 0
	}
	return &next
}

// urgent returns a copy of the demand that may use the headroom.
func (d *Demand) urgent() *Demand {
	next := *d
	next.Need = d.Need.Urgent()
	return &next
}

// waitingForRoom returns a copy of the demand with room.Need.WaitsForRoom set.
func (d *Demand) waitingForRoom() *Demand {
	next := *d
	next.Need.WaitsForRoom = true
	return &next
}

// ShortQueue is the number of a node's waiters in one class at which further waiters stop listing favorites among their
// Homes. They would wait so long that routing would prefer other engines by then.
const ShortQueue = 32

// FirstReview is how long a request waits before the caller estimates its demand again, because other requests may have
// cached its prompt meanwhile. The interval doubles after each review (exponential backoff), so long queues cost
// little.
const FirstReview = time.Second

// IsWorthReview reports whether the prompt is long enough that computing it twice would matter.
func (d *Demand) IsWorthReview() bool {
	const leastBytes = 4 << 10
	return d.Need.Length >= leastBytes && heuristic.Uses("demand-review")
}

// Outdates reports whether a waiter should re-enter the queue with demand d, because its prompt has turned out to be
// shared. That is the case if d needs less than half of the earlier demand's prefill, or of its memory for the prompt.
// Otherwise each of many questions about a new document would claim capacity for its own copy, and the document would
// be computed on every engine.
func (d *Demand) Outdates(earlier *Demand) bool {
	return 2*d.leastPrefill() < earlier.leastPrefill() || 2*d.leastMemory() < earlier.leastMemory()
}

// LosesHome reports whether a request should return the grant g, which it got for an earlier demand, and re-enter the
// queue. It should if d outdates the earlier demand, and no granted engine saves at least half as much as d's best
// home.
func (d *Demand) LosesHome(earlier *Demand, g Grant) bool {
	isGood := func(e queuemsg.GrantedEngine) bool { return 2*d.savesOn(e.Key) >= d.Homes[0].Saves }
	return g != nil && len(d.Homes) > 0 && d.Outdates(earlier) && !slices.ContainsFunc(g, isGood)
}

func (d *Demand) savesOn(key uint64) time.Duration {
	if i := d.homeIndex(key); i >= 0 {
		return d.Homes[i].Saves
	}
	return 0
}

// needsNoRoom is room.Need.NeedsNoRoom on the best home.
func (d *Demand) needsNoRoom() bool {
	n := d.Need
	n.Prefill = d.leastPrefill()
	return n.NeedsNoRoom()
}

func (d *Demand) leastPrefill() int64 {
	if len(d.Homes) == 0 {
		return d.Need.Prefill
	}
	return d.Homes[0].Prefill
}

func (d *Demand) leastMemory() int64 {
	if len(d.Prefixes) == 0 {
		return d.Need.Prompt
	}
	return d.Need.BehindPrefix(room.Length(d.Prefixes[0].Bytes)).Prompt
}
