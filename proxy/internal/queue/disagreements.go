package queue

import (
	"maps"
	"time"
)

// disagreeFor is for how long a scheduler may lack engines that this node can use. With the default health checks, nodes
// notice a silent engine up to 6.6 s apart.
const disagreeFor = 7 * time.Second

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
