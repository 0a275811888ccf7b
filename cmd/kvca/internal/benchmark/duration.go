package benchmark

import (
	"context"
	"fmt"
	"sort"
	"time"
)

// MinDuration and MaxDuration bound Benchmark.Duration.
const MinDuration, MaxDuration = 5 * time.Second, 24 * time.Hour

const (
	// defaultDuration is for the loads that shrink to fit it.
	defaultDuration = 10 * time.Minute
	// longRun bounds the duration that a load of a fixed size announces, unless minRounds take longer.
	longRun = time.Hour

	// A load is sized for plannedRounds, and refused if minRounds don't fit. Spare time goes into further rounds.
	minRounds, plannedRounds, maxRounds = 3, 4, 10
	// minTurns is the fewest requests of a client in a round. With fewer, first turns would decide the result.
	minTurns = 4
	// maxRoundRequests bounds the memory of a round's plan.
	maxRoundRequests = 50_000
	// spareShare is added to a duration that is advised, since the next check will measure other speeds.
	spareShare = 0.05
)

// planner fits a load and a duration to each other.
type planner struct {
	Load
	fleet fleet
	// checkTime has passed before the first round.
	checkTime time.Duration
}

// plan returns the work of a round, and the most time for the whole run. A duration of 0 is the load's default.
// If the duration is too short for the load, the error names one that would do. A large trace takes many seconds.
// If ctx ends meanwhile, plan returns early, and the caller must discard its results.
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
	w.warnings.add(advice != "", "Expect few cache hits, unless KVCA has --session-wait%s.", advice)
	p.warnIfShrunk(ctx, w)
	return w, duration, nil
}

// workloadFor returns the load for a run of that duration, with the fewest turns.
func (p planner) workloadFor(ctx context.Context, duration time.Duration) (*workload, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	// The rest of a side's time is for what a full engine takes longer than an idle one.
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

// searchDuration returns a duration in which plannedRounds of an accepted load fit, or one above MaxDuration.
func (p planner) searchDuration(ctx context.Context, accept func(*workload) bool) time.Duration {
	minutes := sort.Search(int(MaxDuration/time.Minute), func(minutes int) bool {
		duration := time.Duration(minutes) * time.Minute
		w, err := p.workloadFor(ctx, duration)
		return err == nil && accept(w) && p.fits(w, plannedRounds, duration)
	})
	return withSpareTime(time.Duration(minutes) * time.Minute)
}

// sufficientDuration returns the flags that give a load enough time, or what to do if there is none.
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

// fewerSessionsAdvice returns a further sentence, without its full stop, if the user's sessions outgrow the caches.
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

// warnIfShrunk names the duration of the full load, if w has under half of its sessions or lengths.
func (p planner) warnIfShrunk(ctx context.Context, w *workload) {
	full, err := p.workloadFor(ctx, MaxDuration)
	if err != nil || w.reaches(full, 0.5) {
		return
	}
	duration := min(p.searchDuration(ctx, func(w *workload) bool { return w.reaches(full, 1) }), MaxDuration)
	w.warnings.add(true, "The load was shrunk to fit the duration. Shorter answers raise the gain from caches, and shorter prompts or emptier caches lower it. "+
		"With %s, it is %s.", durationFlag(duration), full.size)
}
