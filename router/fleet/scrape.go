package fleet

import (
	"kvca/router/queue/room"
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

// Scrape is one reading of an engine's metrics. The zero value is an engine without any.
type Scrape struct {
	EngineMetrics
	// KVUsage is the share of its cache that running requests hold, 0 to 1.
	KVUsage float64
	// Work is any total that grows when it computes, such as of tokens. It is 0 for none.
	Work float64
	// Bypass is how many sequences it has beyond the gateway's. A negative number counts as 0.
	Bypass int64
	// NeverHits says that the engine has looked prompts up in its cache, and has found none since its start.
	NeverHits bool
	// BookedSince is by how many sequences the gateway's have grown since the engine was asked. A negative number counts as 0.
	BookedSince int64
}

// ApplyScrape records a reading, and learns from it. Call it about once a second.
func (b *Backend) ApplyScrape(s Scrape) {
	b.SetUsage(s.KVUsage, s.Running)
	b.noteNeverHits(s.NeverHits)
	recordBypass(b, &s)
	reading := checkScrape(b, &s)
	b.queue.waiting.Store(reading.Waiting)
	switch {
	case !booksRoom(b):
		learnSlots(b, &reading)
	case reading.HasGauges: // without them, LearnFromAnswers takes the readings
		b.Fleet().takeReading(b, reading)
	}
	recordQueue(b, s.Running)
}

// recordBypass takes a scrape's bypass, but keeps the requests of a silent peer in it while the engine shows more than is booked here.
// Scrape.Bypass lacks them if they were still booked when the scrape began, or at the node that made it.
//
// Say 5 requests are booked, the peer had 3, and the engine shows 7. One of the peer's has ended, or one of the 5 is just on its way to or
// from the engine. So that slot stays taken until the next scrape agrees.
func recordBypass(b *Backend, s *Scrape) {
	q := b.queue
	q.mu.Lock()
	least := q.leastBypass
	q.mu.Unlock()
	var booked int64
	if least > 0 { // the ledger calls countOrphans under its own lock, so it is read without the queue's
		booked = max(b.Fleet().Sequences(b)-max(s.BookedSince, 0), 0)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.leastBypass == least { // or else a peer has fallen silent meanwhile
		unbooked := max(s.Running+s.Waiting-booked, 0)
		confirmed := unbooked
		if booked > 0 && unbooked < q.lastUnbooked {
			confirmed++
		}
		q.lastUnbooked = unbooked
		q.leastBypass = min(confirmed, least)
		q.orphans.Store(max(q.orphans.Load()-(least-q.leastBypass), 0)) // or lasting foreign requests would keep them for ever
	}
	b.SetBypass(max(s.Bypass, q.leastBypass))
}

func booksRoom(b *Backend) bool { return b.Fleet() != nil && b.Fleet().IsAuto() }

// checkScrape records whether a scrape's gauges can be believed. It returns a reading without gauges if not. Call SetUsage first.
func checkScrape(b *Backend, s *Scrape) room.Reading {
	a, usage := b.Account(), b.CacheUsage()
	a.progress.readCounter(s.Work)
	hasCounter := s.Work > 0 || s.CountsPrefill
	b.capacity.freeze.read(metricsFigures{s.Running, s.Waiting, usage, s.Work}, hasCounter && s.ComputedTokens == 0)
	hasGauges := s.Known && !b.HasFrozenMetrics() && !b.Described().SlotsPerModel // a sum does not tell which model's requests wait
	a.hasGauges.Store(hasGauges)
	if !hasGauges {
		return room.Reading{}
	}
	return room.Reading{
		HasGauges: true, Usage: usage, Running: max(s.Running, 0), Waiting: max(s.Waiting, 0), PromptsFillSteps: s.PromptsFillSteps,
		LongestPrompt: readLongestPrompt(b),
		HasCounter:    s.CountsPrefill, Computed: int64(s.ComputedTokens * a.lastModel().BytesPerToken()),
	}
}

// readLongestPrompt returns room.Reading.LongestPrompt, and lets it fade by half in about a minute of scrapes.
func readLongestPrompt(b *Backend) float64 {
	const fade = 0.99
	a, tokens := b.Account(), b.Described().memoryTokens()
	bytes := a.longestPrompt.Load()
	a.longestPrompt.CompareAndSwap(bytes, int64(fade*float64(bytes)))
	if tokens == 0 {
		return 0
	}
	bytesPerToken := a.lastModel().BytesPerToken()
	return float64(bytes+b.RoomLayout().Overhead(bytesPerToken)) / bytesPerToken / float64(tokens)
}

// learnSlots is takeReading where no room is booked.
func learnSlots(b *Backend, r *room.Reading) {
	e := room.Engine{Slots: int64(b.AllowedSlots(AutoMaxActive)), Replicas: b.Ranks(), Sequences: r.Running + r.Waiting}
	if f := b.Fleet(); f != nil {
		e.Sequences = max(e.Sequences, f.Sequences(b))
		e.Prefill = f.tables.Loads.Load(b.Number).Novel
	}
	a := b.Account()
	e.PrefillRate = a.lastModel().PrefillSpeed().Value * b.Speed() * float64(e.Replicas)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.learner.ReadSlots(&e, r)
}
