package admission

import (
	"slices"
	"time"

	"kvca/router/queue/room"
	"kvca/state/queuemsg"
)

// Demand describes a request so that any node can compute its need on any engine. It is immutable. Sizes are in bytes of prompt.
type Demand struct {
	// Need holds for an engine that is no home, and whose running requests have none of the Prefixes in memory.
	Need room.Need
	// Homes has queuemsg.MaxHomes at most, the best first. In a large pool the last ones may save nothing. They are favorites: the engines
	// that routing would choose if all had room, named so that the scheduler looks at them. Prefixes has queuemsg.MaxPrefixes at most, the
	// longest first.
	Homes    []queuemsg.Home
	Prefixes []queuemsg.Prefix
	// MaySplit says that a prefill engine could compute its prompt.
	MaySplit bool
}

// NeedOn returns what the request would take of e. A prefix that e's running requests have costs neither memory nor prefill. Of a split
// request, the prefill engine writes no answer and the decode engine computes no prompt.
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

// WithoutWait returns the demand of a request that takes any engine with room.
func (d *Demand) WithoutWait() *Demand {
	next := *d
	next.Homes = slices.Clone(d.Homes)
	for i := range next.Homes {
		next.Homes[i].Saves = 0
	}
	return &next
}

// urgent returns the demand of a request that may use the room which is kept free for higher priorities.
func (d *Demand) urgent() *Demand {
	next := *d
	next.Need = d.Need.Urgent()
	return &next
}

// waitingForRoom returns the demand with room.Need.WaitsForRoom.
func (d *Demand) waitingForRoom() *Demand {
	next := *d
	next.Need.WaitsForRoom = true
	return &next
}

// ShortQueue is the number of a node's waiters of one class from which a further one names no favorite engines among its Homes. It would
// wait for so long that routing has others by then.
const ShortQueue = 32

// FirstReview is after how long a wait the caller estimates a demand again, since other requests may have cached the prompt meanwhile. Each
// further such review comes after twice the time, so long queues cost little.
const FirstReview = time.Second

// IsWorthReview reports whether the prompt is so long that a copy of it matters.
func (d *Demand) IsWorthReview() bool {
	const leastBytes = 4 << 10
	return d.Need.Length >= leastBytes
}

// Outdates reports whether a waiter should ask anew, because its prompt has turned out to be shared since the earlier demand: it needs less
// than half of the prefill, or of the memory for its prompt. A burst of questions on a new document would else keep room for a copy free,
// and copy it to every engine.
func (d *Demand) Outdates(earlier *Demand) bool {
	return 2*d.leastPrefill() < earlier.leastPrefill() || 2*d.leastMemory() < earlier.leastMemory()
}

// LosesHome reports whether a request should give back the grant g, which it got for an earlier demand, and ask anew. It should if d
// Outdates that demand, and no granted engine saves half as much as d's best home.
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
