package backend

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/health"
	"kvca/proxy/backend/upstream"
)

// rankCheck finds a data-parallel rank that computes nothing while others of its engine work, which
// hides it from the progressCheck.
//
// With a LostAfter of 45 s, a rank that has had requests and no step for 11 s gets a test request.
// If that is unanswered at 45 s, and other ranks have kept working, the rank is stalled. It loses
// its requests, and gets no new ones until its metrics move again.
type rankCheck struct {
	ranks []*rankProgress // by Rank.Local
	tests sync.WaitGroup
	// steppedAt is the last step of any rank.
	steppedAt time.Time
}

// rankProgress belongs to the watcher, except for what its test request sets.
type rankProgress struct {
	steps float64 // of dialect.Load.RankSteps
	// quietSince is the time since which the rank has had requests but no step, without a known
	// reason.
	quietSince time.Time
	isStalled  bool

	isTested    atomic.Bool // a test request is in flight
	hasAnswered atomic.Bool // a test request got a response since the last check
}

// update records the rank's step count. owesWork says that it has requests and no known reason to
// stall.
func (r *rankProgress) update(steps float64, owesWork bool, now time.Time) (hasStepped bool) {
	hasStepped = steps != r.steps
	hasAnswered := r.hasAnswered.Swap(false)
	if hasStepped || hasAnswered {
		r.isStalled = false
	}
	if hasStepped || hasAnswered || !owesWork || r.quietSince.IsZero() {
		r.quietSince = now
	}
	r.steps = steps
	return hasStepped
}

// checkRanks follows each checkProgress. isExcused says that the whole engine is stopped on
// purpose, or that its steps can't be seen.
func (w *watcher) checkRanks(ctx context.Context, isExcused bool, now time.Time) {
	e := w.Reported()
	steps := e.Load.RankSteps
	c := &w.rankCheck
	if steps == nil && len(c.ranks) == 0 {
		return
	}
	requests := w.facts.RankRequests()
	for len(c.ranks) < len(requests) {
		c.ranks = append(c.ranks, new(rankProgress))
	}
	// If all ranks stall, the progressCheck handles it. They need not resume at the same moment.
	isExcused = isExcused || now.Sub(c.steppedAt) >= w.pool.config.LostAfter/2
	for local, r := range c.ranks {
		figure, isShown := steps[e.RankAt(local, now).Reported]
		if !isShown {
			figure = r.steps
		}
		owesWork := isShown && !isExcused && local < len(requests) && requests[local] > 0
		hasStepped := r.update(figure, owesWork, now)
		if hasStepped {
			c.steppedAt = now
		}
	}
	var stalled []int
	for local := range requests {
		if w.judgeRank(ctx, local, now) {
			stalled = append(stalled, local)
		}
	}
	w.publishStalledRanks(stalled)
}

// judgeRank tests a quiet rank, and reports whether it is stalled.
func (w *watcher) judgeRank(ctx context.Context, local int, now time.Time) bool {
	r, lostAfter := w.rankCheck.ranks[local], w.pool.config.LostAfter
	e := w.Reported()
	number := strconv.Itoa(e.RankNumber(e.RankAt(local, now)))
	quiet := now.Sub(r.quietSince)
	if r.isStalled || quiet >= lostAfter/suspicionShare {
		w.testRank(ctx, r, number)
	}
	if !r.isStalled && quiet >= lostAfter {
		r.isStalled = true
		w.pool.log.Warn("a data-parallel rank makes no progress, so it gets no requests: restart the engine", "backend", w.config.ID, "rank", local)
		w.facts.SetRankStalled(local, true) // before its requests are sent again
		w.client.EvictRank(number, upstream.EvictMovable)
	}
	if r.isStalled && w.evictionAfter(quiet) == upstream.EvictBegun {
		w.client.EvictRank(number, upstream.EvictBegun)
	}
	w.facts.SetRankStalled(local, r.isStalled)
	return r.isStalled
}

// testRank starts a test request for the rank with that number, unless one is in flight.
func (w *watcher) testRank(ctx context.Context, r *rankProgress, number string) {
	request := w.Dialect().TestRequest
	if request == nil || r.isTested.Swap(true) {
		return
	}
	header := maps.Clone(w.probeHeader)
	header[dialect.RankHeader] = []string{number}
	w.rankCheck.tests.Go(func() {
		defer r.isTested.Store(false)
		if w.sendTestRequest(ctx, request, w.Reported().Models.Base(), header) != testRequestUnanswered {
			r.hasAnswered.Store(true)
		}
	})
}

func (w *watcher) publishStalledRanks(ranks []int) {
	var text string
	if len(ranks) > 0 {
		text = fmt.Sprintf("the data-parallel ranks %v make no progress, so only the others get requests: restart the engine", ranks)
	}
	w.updateCondition(func(c *health.Condition, _ time.Time) { c.SetRankError(text) })
}
