package cluster

import (
	"context"
	"math"
	"time"
)

const (
	// maxRefusals bounds the calls of one reservation: the call after so many has no bound.
	maxRefusals = 12
	// A request pauses after every refusalsPerPause refusals, so that the peers' loads arrive. It waits
	// a random time up to maxJitter, which parts requests that were refused together.
	refusalsPerPause = 3
	maxJitter        = 2 * defaultFlush
	// It also waits a millisecond for each backoffBytes of novel work (0.5 to 2 % of their prefill), up
	// to maxBackoff. That lets small requests go first.
	backoffBytes = 8 << 10
	maxBackoff   = 16 * time.Millisecond
	// leadShare is the part of a backend's lead that may be used up before peers have heard of it. A
	// request that asks uses half of it, since it starts from loads that are newer than its costs.
	leadShare = 0.125
)

// isLastAsk reports whether the call after so many refusals has no bound.
func (a *attempt) isLastAsk(refusals int) bool {
	return refusals >= maxRefusals || a.deadline-a.loads.cfg.Now() < 2*a.lastCall
}

// backOff pauses, and then reads costs and loads again. With outdated costs it waits for a flush of the
// peers, which brings their announcements.
func (a *attempt) backOff(ctx context.Context, outdated bool) {
	cfg := &a.loads.cfg
	pause := time.Duration(a.o.Candidates[a.cheapest().Index].Novel) * time.Millisecond / backoffBytes
	if outdated {
		pause = max(pause, cfg.FlushEvery)
	}
	jitter := time.Duration(cfg.Rand() % uint64(maxJitter))
	a.loads.waiter.wait(ctx, nil, min(pause, maxBackoff)+jitter)
	a.reprice()
	a.copyOrder()
	clear(a.reported[:])
	a.survey()
	a.deadline = cfg.Now() + HealthyFactor*cfg.OwnerBudget
	a.extended = false
}

// validUpTo returns the score up to which the order's costs can be trusted. Requests that this node
// has not heard of may share the prefix, which makes a replica cheaper than the order says.
func (a *attempt) validUpTo() float64 {
	if a.maxNovel == math.MaxInt64 || a.looksFull() {
		return math.Inf(1)
	}
	best := a.cheapest()
	lead := &a.o.Candidates[best.Index]
	a.s.scores = a.loads.cfg.Ledger.Scores(a.o, a.s.scores[:0])
	replica := math.Inf(1)
	for i, score := range a.s.scores {
		if a.o.Candidates[i].Novel > a.maxNovel {
			replica = min(replica, score)
		}
	}
	return best.Score + max(leadShare/2*(replica-best.Score), clearMargin*a.step(lead))
}
