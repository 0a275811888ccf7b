package benchmark

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sort"
	"time"

	"kvca/bench/sim/load"
)

// MinDuration and MaxDuration bound Benchmark.Duration.
const MinDuration, MaxDuration = 5 * time.Second, 24 * time.Hour

const (
	// defaultDuration is for the loads that shrink to fit it.
	defaultDuration = 10 * time.Minute
	// longRun limits the default duration of a load with a fixed size, unless minRounds take
	// longer.
	longRun = time.Hour

	// A load is sized for plannedRounds, and rejected if minRounds don't fit. Spare time goes into
	// further rounds.
	minRounds, plannedRounds, maxRounds = 3, 4, 10
	// minTurns is the fewest requests of a client in a round. With fewer, first turns would decide
	// the result.
	minTurns = 4
	// maxRoundRequests bounds the memory of a round's plan.
	maxRoundRequests = 50_000
	// spareShare is the margin that is added to a suggested duration, since the next run's check
	// will measure slightly different speeds.
	spareShare = 0.05
)

// planner fits a load and a duration to each other.
type planner struct {
	Load
	fleet fleet
	// checkTime is the time that has already passed before the first round.
	checkTime time.Duration
}

// plan returns the work of a round, and the time limit for the whole run. A duration of 0 means the
// load's default. If the duration is too short for the load, the error suggests a sufficient one.
// Planning a large trace takes many seconds. If ctx ends meanwhile, plan returns early, and the
// caller must discard its results.
func (p planner) plan(ctx context.Context, duration time.Duration) (*workload, time.Duration, error) {
	given := duration > 0
	if !given {
		duration = defaultDuration
	}
	w, err := p.workloadFor(ctx, duration)
	if err != nil {
		return nil, 0, err
	}
	if w.fixedSize && !given {
		duration = max(p.durationOf(w, minRounds), min(p.durationOf(w, maxRounds), longRun))
		duration = min(duration, MaxDuration)
		w.endsWhenClear = true
	}
	if !p.fits(w, minRounds, duration) {
		return nil, 0, fmt.Errorf("%v is too short for %d rounds of this load (%s): want %s%s",
			duration, minRounds, w.description, p.sufficientDuration(ctx, w), p.fewerSessionsAdvice(ctx, w))
	}
	if !w.fixedSize && !w.timed {
		p.addTurns(ctx, w, duration)
	}
	advice := p.fewerSessionsAdvice(ctx, w)
	w.warnings.add(advice != "", "Expect few cache hits, unless KVCA uses session admission%s.", advice)
	p.warnIfShrunk(ctx, w)
	return w, duration, nil
}

// workloadFor returns the load for a run of that duration, with the fewest turns.
func (p planner) workloadFor(ctx context.Context, duration time.Duration) (*workload, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	// The rest of a side's time allows for a loaded engine being slower than an idle one.
	const idleShare = 0.6
	sideTime := seconds(idleShare * max(duration-p.checkTime, 0).Seconds() / (2 * plannedRounds))
	switch {
	case p.Trace != nil:
		return traceWorkload(p.Trace, p.Sessions, p.fleet, sideTime)
	case p.Workload == tooManyAgents:
		return p.tooManyAgents(p.fleet)
	case p.Workload == chatsAndBatch:
		return p.chatsAndBatch(p.fleet)
	}
	return p.fittedWorkload(p.fleet, sideTime)
}

func (p planner) fits(w *workload, rounds int, duration time.Duration) bool {
	return !w.tooSmall && p.checkTime+time.Duration(rounds)*p.fleet.roundTime(w) <= duration
}

// addTurns lets the conversations go on for as long as the duration allows.
func (p planner) addTurns(ctx context.Context, w *workload, duration time.Duration) {
	for longer := *w; ctx.Err() == nil; w.turns = longer.turns {
		longer.turns += 1 + longer.turns/8
		if longer.turns*w.sessions > maxRoundRequests || !p.fits(&longer, plannedRounds, duration) {
			return
		}
	}
}

func (p planner) durationOf(w *workload, rounds int) time.Duration {
	return withSpareTime(p.checkTime + time.Duration(rounds)*p.fleet.roundTime(w))
}

// withSpareTime adds spareShare, and rounds up to whole minutes.
func withSpareTime(d time.Duration) time.Duration {
	return seconds((1+spareShare)*d.Seconds()).Truncate(time.Minute) + time.Minute
}

func durationFlag(d time.Duration) string { return fmt.Sprintf("--duration %dm", d/time.Minute) }

// searchDuration returns a duration in which plannedRounds of an accepted load fit, or one above
// MaxDuration.
func (p planner) searchDuration(ctx context.Context, accept func(*workload) bool) time.Duration {
	minutes := sort.Search(int(MaxDuration/time.Minute), func(minutes int) bool {
		duration := time.Duration(minutes) * time.Minute
		w, err := p.workloadFor(ctx, duration)
		return err == nil && accept(w) && p.fits(w, plannedRounds, duration)
	})
	return withSpareTime(time.Duration(minutes) * time.Minute)
}

// sufficientDuration returns the flags that give a load enough time, or what to do if there is
// none.
func (p planner) sufficientDuration(ctx context.Context, w *workload) string {
	var sessions string
	if w.fittingSessions > 0 { // a longer run would only queue more of the trace
		p.Sessions = w.fittingSessions
		sessions = fmt.Sprintf("--sessions %d with ", p.Sessions)
	}
	var duration time.Duration
	if w.fixedSize {
		duration = p.durationOf(w, minRounds)
	} else {
		duration = p.searchDuration(ctx, func(*workload) bool { return true })
	}
	if duration > MaxDuration {
		return "a smaller load, by --sessions"
	}
	return sessions + durationFlag(duration)
}

// fewerSessionsAdvice returns a further sentence, without its full stop, if the user's sessions
// outgrow the caches.
func (p planner) fewerSessionsAdvice(ctx context.Context, w *workload) string {
	if p.Sessions == 0 || w.fixedSize {
		return ""
	}
	fill := p.fleet.cacheFill(p.fleet.demandOf(w.clients(0, w.turns)))
	if fill <= 1 {
		return ""
	}
	p.Sessions = max(int(float64(p.Sessions)*cacheShare/fill), 1)
	return fmt.Sprintf(". The sessions need %.1f times the caches. For a load that fits them, use --sessions %d with %s", fill, p.Sessions, p.sufficientDuration(ctx, w))
}

// warnIfShrunk warns, and suggests the duration for the full load, if w has less than half of the
// full load's sessions or lengths.
func (p planner) warnIfShrunk(ctx context.Context, w *workload) {
	full, err := p.workloadFor(ctx, MaxDuration)
	if err != nil || w.reaches(full, 0.5) {
		return
	}
	duration := min(p.searchDuration(ctx, func(w *workload) bool { return w.reaches(full, 1) }), MaxDuration)
	w.warnings.add(true, "The load was reduced to fit the duration. Shorter responses raise the gain from caches, and shorter prompts or emptier caches lower it. "+
		"With %s, it is %s.", durationFlag(duration), full.size)
}

// The check measures neither long contexts nor full caches, so the estimate assumes the speeds of a
// dense model on a GPU.
const (
	// attentionTokens is the length of a prompt whose tokens cost twice as much as the tokens of a
	// short one.
	attentionTokens = 160_000
	// Reading a full cache adds cacheReadSeconds to a step, and at most cacheReadSteps idle steps.
	cacheReadSeconds, cacheReadSteps = 0.02, 3
	// pacedBatchShare is the fraction of its throughput that a batch keeps when chats take
	// priority.
	pacedBatchShare = 0.6
)

// demand is the prefill and the memory that clients ask of a fleet, in tokens.
type demand struct {
	// fresh tokens must be computed, and repeated ones may come from a cache. Both are weighted by
	// their attention cost.
	fresh, repeated float64
	// contexts is the sum of each client's mean prompt.
	contexts float64
	clients  int
}

// demandOf returns the demand of the clients. Text that many sessions share does not count as
// repeated tokens, since it stays cached with any balancer.
func (f fleet) demandOf(clients []client) (d demand) {
	const commonUses = 8 // after this many uses per rank, a piece is in all caches
	uses := make(map[load.Piece]int)
	d.clients = len(clients)
	for _, c := range clients {
		var prompts, requests float64
		for _, session := range c.sessions {
			// total has each turn's tokens including its response, and common has those among them
			// that many sessions share.
			total, common := make([]float64, len(session)), make([]float64, len(session))
			for i, turn := range session {
				if turn.Continues != load.NoTurn {
					total[i], common[i] = total[turn.Continues], common[turn.Continues]
				}
				fresh := 0.0
				for _, piece := range slices.Concat(turn.System, turn.User) {
					tokens := float64(piece.Bytes) / f.bytesPerToken
					total[i] += tokens
					uses[piece]++
					if uses[piece] == 1 {
						fresh += tokens
					} else if uses[piece] > commonUses*f.allRanks() {
						common[i] += tokens
					}
				}
				weight := 1 + total[i]/attentionTokens
				d.fresh += weight * fresh
				d.repeated += weight * (total[i] - common[i] - fresh)
				prompts += total[i]
				requests++
				total[i] += float64(turn.AnswerTokens)
			}
		}
		d.contexts += prompts / max(requests, 1)
	}
	return d
}

// cacheFill returns the share of all caches that the contexts take, or 0 if their size is unknown.
func (f fleet) cacheFill(d demand) float64 {
	if f.cacheTokens == 0 {
		return 0
	}
	return d.contexts / float64(f.engines*f.heldTokens(int(d.contexts)/max(d.clients, 1)))
}

// roundTime estimates how long both sides together take for a round, if the other side ignores the
// caches. It is used only for planning: the actual number of rounds depends on the clock.
func (f fleet) roundTime(w *workload) (mean time.Duration) {
	for round := range minRounds { // the rounds of a trace differ much
		mean += f.bothSidesTime(w, w.clients(round, w.turns)) / minRounds
	}
	return mean
}

func (f fleet) bothSidesTime(w *workload, clients []client) time.Duration {
	d := f.demandOf(clients)
	fill := f.cacheFill(d)
	// These are the shares of the repeated tokens that each side computes again.
	ourMisses, theirMisses := 0.0, min(max(fill, 1-1/math.Sqrt(float64(f.allRanks()))), 1)
	// Caches that are too small miss nearly always, unless KVCA's session admission queues the
	// sessions that don't fit (takesTurns), or the clients start at recorded times and so don't all
	// run at once.
	if !f.hasCaches || fill > 1 && !w.takesTurns && !w.timed {
		ourMisses, theirMisses = 1, 1
	}
	speed := f.prefillSpeed * float64(f.allRanks())
	batch := f.demandOf(w.batch).fresh
	ourPrefill := seconds((d.fresh + ourMisses*d.repeated + batch/pacedBatchShare) / speed)
	theirPrefill := seconds((d.fresh + theirMisses*d.repeated + batch) / speed)

	step := f.sharedStep + seconds(min(fill, 1)*min(cacheReadSeconds, cacheReadSteps/f.decodeSpeed))
	if w.timed { // prefill does not delay the arrivals
		rest := f.longestClient(clients, step)
		return max(ourPrefill, rest) + max(theirPrefill, rest)
	}
	shifts := max(fill, 1) // the clients run in this many shifts if the engines can't hold all at once
	if f.slots > 0 {
		shifts = max(shifts, float64(len(clients))/float64(f.engines*f.slots))
	}
	return ourPrefill + theirPrefill + 2*f.longestClient(clients, seconds(shifts*step.Seconds()))
}

// longestClient returns when the last client ends if prefill takes no time, and each output token
// takes step.
func (f fleet) longestClient(clients []client, step time.Duration) (longest time.Duration) {
	for _, c := range clients {
		start := c.delay
		for _, session := range c.sessions {
			ends := make([]time.Duration, len(session))
			for i, turn := range session {
				ready := turn.Pause
				if turn.After != load.NoTurn {
					ready += ends[turn.After]
				}
				ends[i] = max(ready, turn.Earliest) + f.overhead + time.Duration(turn.AnswerTokens)*step
			}
			end := start + slices.Max(ends)
			longest = max(longest, end)
			start = end + c.pause
		}
	}
	return longest
}

// seconds converts to a duration of at most a year, so that sums of a few don't overflow.
func seconds(s float64) time.Duration {
	return time.Duration(min(s, 365*24*3600) * float64(time.Second))
}
