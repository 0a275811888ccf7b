package queue

import (
	"maps"
	"time"

	"kvca/internal/admission"
	"kvca/internal/room"
	"kvca/state/queuemsg"
)

// This file shares the queue with nodes of releases up to 0.10.0, which can't tell each other what engines they have. They compare
// fingerprints of a pool's backends, and a node with other ones than the scheduler is in fallback: it admits its own waiters.

// HealthViews is implemented by a Fleet whose nodes may each see other engines as down.
type HealthViews interface {
	// View returns how this node sees a pool.
	View(pool string) View
}

// View has the fingerprints of a pool at one node.
type View struct {
	// Members is as in Waiter, and WithHealth is Waiter.Backends.
	Members, WithHealth uint64
	// LacksMany says that so many engines are down that a peer which can use them should not leave them idle.
	LacksMany bool
}

// view returns the zero value if the fleet has no HealthViews. A View has two fingerprints of the pool's backends: Members ignores their
// health, and WithHealth includes it.
func (c *cluster) view(pool string) View {
	if views, ok := c.queue.fleet.(HealthViews); ok {
		return views.View(pool)
	}
	return View{}
}

// hasSameBackends reports whether this node has the pool of a Wait, with the same backends. Equal Members suffice, whichever backends each
// node finds healthy. A fingerprint of 0 matches any backends.
func (c *cluster) hasSameBackends(m *queuemsg.Message) bool {
	if m.Members != 0 && m.Members == c.view(m.Pool).Members {
		return c.queue.fleet.Matches(m.Pool, 0)
	}
	if c.queue.hasEngines {
		return c.queue.fleet.Matches(m.Pool, m.Backends)
	}
	_, known := c.room(m.Pool, m.Backends, m.Size)
	return known
}

// disagreements has the pools whose scheduler lacks other engines than this node, by its announcements. It would leave engines idle that
// this node can use. They are kept whether or not this node has waiters, for maxContended pools at most.
type disagreements map[string]disagreement

// disagreement has the first and the last of the announcements that have differed in a row.
type disagreement struct{ first, last time.Time }

func (d disagreement) isStale(now time.Time) bool { return now.Sub(d.last) > announceTTL }

// note takes an announcement of the pool's scheduler.
func (all disagreements) note(pool string, agrees bool, now time.Time) {
	if agrees {
		delete(all, pool)
		return
	}
	maps.DeleteFunc(all, func(_ string, d disagreement) bool { return d.isStale(now) })
	if d, isKnown := all[pool]; isKnown {
		all[pool] = disagreement{d.first, now}
	} else if len(all) < maxContended {
		all[pool] = disagreement{now, now}
	}
}

// hasLasted reports whether the pool's scheduler has disagreed for disagreeFor, and still does.
func (all disagreements) hasLasted(pool string, now time.Time) bool {
	d := all[pool]
	return d.last.Sub(d.first) >= disagreeFor && !d.isStale(now)
}

// leastLength stands for the length of a prompt, which releases up to 0.11.0 don't send. The prompt is at least as long as its prefill
// anywhere, and as its longest prefix with the prefill behind that. A length that is too short makes a cached request wait for its
// tenant's turn. One that is too long would let a new prompt take another tenant's share.
func leastLength(d *admission.Demand) room.Length {
	behindPrefix, prefix := d.Need.Prefill, int64(0)
	for _, h := range d.Homes {
		behindPrefix = min(behindPrefix, h.Prefill)
	}
	for _, p := range d.Prefixes {
		prefix = max(prefix, p.Bytes)
	}
	return room.Length(max(d.Need.Prefill, prefix+behindPrefix))
}
