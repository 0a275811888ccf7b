package router

import (
	"math"
	"time"

	"kvca/internal/room"
)

// EngineMetrics is what one scrape says of an engine's room.
type EngineMetrics struct {
	// Known is false if the engine has no gauges of its requests, or has stopped answering for them.
	Known bool
	// Running and Waiting count sequences.
	Running, Waiting int64
	// PromptsFillSteps says that the waiting ones wait for prefill.
	PromptsFillSteps bool
	// ComputedTokens is how many uncached prompt tokens were computed since the last scrape, if the engine
	// CountsPrefill.
	ComputedTokens float64
	CountsPrefill  bool
}

// LearnRoom compares what is booked on b with its engine's metrics. Call it after SetUsage and SetBypass. It does nothing
// without AutoMaxActive.
func (r *Router) LearnRoom(b *Backend, m EngineMetrics) {
	a := &b.capacity.account
	if !m.Known || !r.isAuto() {
		a.hasGauges.Store(m.Known)
		return
	}
	reading := room.Reading{
		HasGauges: true, Usage: math.Float64frombits(b.usage.Load()),
		Running: max(m.Running, 0), Waiting: max(m.Waiting, 0), PromptsFillSteps: m.PromptsFillSteps,
		HasCounter: m.CountsPrefill, Computed: int64(m.ComputedTokens * a.lastModel().BytesPerToken()),
	}
	a.mu.Lock()
	isStuck := a.learner.IsStuck(&reading)
	a.mu.Unlock()
	a.hasGauges.Store(!isStuck)
	if !isStuck {
		r.takeReading(b, reading)
	}
}

// CorrectRoom is LearnRoom for an engine in which so many requests wait, and those of the last SetQueue run.
//
// Deprecated: use LearnRoom.
func (r *Router) CorrectRoom(b *Backend, waiting int64) {
	b.queue.mu.Lock()
	running := b.queue.running
	b.queue.mu.Unlock()
	r.LearnRoom(b, EngineMetrics{Known: true, Running: running, Waiting: waiting})
}

// On an engine without gauges, late requests are counted every lateInterval, so that peers know them at their own readings. Every
// countsPerReading-th count stands in for a scrape.
const (
	lateInterval     = 250 * time.Millisecond
	countsPerReading = 4
)

// learnFromAnswers counts the late requests on each engine without gauges, and takes its reading if that is due.
func (r *Router) learnFromAnswers(isReadingDue bool) {
	if !r.isAuto() {
		return
	}
	for _, found := range r.registry.backends.Range {
		b := found.(*Backend)
		if b.capacity.account.hasGauges.Load() {
			continue
		}
		r.countLate(b, r.now())
		if isReadingDue {
			r.takeReading(b, room.Reading{})
		}
	}
}

// takeReading adds the ledger's figures to a reading, and learns from it.
func (r *Router) takeReading(b *Backend, reading room.Reading) {
	reading.At = r.now()
	r.releaseUnseenPrefills(reading.At)
	e := bookedRoom(b, new(r.occupancy(b)))
	reading.Booked = r.batches.Totals(b.Slot, 0).Novel // the time is only for the other total
	reading.Late = e.late
	a := &b.capacity.account
	a.mu.Lock()
	isPrefillOver := a.learner.Read(&e.Engine, &reading)
	a.mu.Unlock()
	if isPrefillOver {
		r.endUnseenPrefills(b)
	}
	r.learnPace(b)
}
