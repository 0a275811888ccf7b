package fleet

import (
	"kvca/router/queue/room"
)

// EngineMetrics is what one scrape says about an engine's load.
type EngineMetrics struct {
	// Known is false if the engine has no gauges of its requests, or has stopped responding to scrapes.
	Known bool
	// Running and Waiting count sequences.
	Running, Waiting int64
	// PromptsFillSteps says that the waiting sequences wait for prefill time, and not for slots or memory.
	PromptsFillSteps bool
	// ComputedTokens is the number of uncached prompt tokens that were computed since the last scrape. It is valid only
	// if CountsPrefill is true.
	ComputedTokens float64
	CountsPrefill  bool
}

// Scrape is one sample of an engine's metrics. The zero value stands for an engine without metrics.
type Scrape struct {
	EngineMetrics
	// KVUsage is the fraction of the KV cache that running requests hold, from 0 to 1.
	KVUsage float64
	// Work is any counter that grows when the engine computes, such as its total of tokens. It is 0 if there is none.
	Work float64
	// Bypass is the number of sequences that the engine has in addition to the gateway's. A negative number counts as
	// 0.
	Bypass int64
	// NeverHits says that the engine has looked prompts up in its cache, and has found none since its start.
	NeverHits bool
	// BookedSince is how much the gateway's number of sequences has grown since the scrape was requested. A negative
	// number counts as 0.
	BookedSince int64
}

// ApplyScrape records a scrape, and learns from it. Call it about once a second.
func (b *Backend) ApplyScrape(s Scrape) {
	b.SetUsage(s.KVUsage, s.Running)
	b.noteNeverHits(s.NeverHits)
	recordBypass(b, &s)
	reading := checkScrape(b, &s)
	b.queue.waiting.Store(reading.Waiting)
	switch {
	case !booksRoom(b):
		learnSlots(b, &reading)
	case reading.HasGauges: // without gauges, LearnFromAnswers takes the readings
		b.Fleet().takeReading(b, reading)
	}
	recordQueue(b, s.Running)
}

// recordBypass records how many requests bypass the gateway. It also counts the requests of a peer that has fallen
// silent, for as long as the engine shows more requests than are booked. Scrape.Bypass misses those requests if they
// were still booked when the scrape began.
//
// For example, 5 requests are booked, the silent peer had 3, and the engine shows 7. Either one of the peer's requests
// has ended, or one of the 5 is on its way to or from the engine. So that slot stays taken until the next scrape
// agrees.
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
	if q.leastBypass == least { // otherwise another peer has fallen silent meanwhile
		unbooked := max(s.Running+s.Waiting-booked, 0)
		confirmed := unbooked
		if booked > 0 && unbooked < q.lastUnbooked {
			confirmed++
		}
		q.lastUnbooked = unbooked
		q.leastBypass = min(confirmed, least)
		q.orphans.Store(max(q.orphans.Load()-(least-q.leastBypass), 0)) // otherwise steady foreign traffic would keep the count for ever
	}
	b.SetBypass(max(s.Bypass, q.leastBypass))
}

func booksRoom(b *Backend) bool { return b.Fleet() != nil && b.Fleet().IsAuto() }

// checkScrape converts a scrape into a reading, and records whether its gauges are usable. If they are not, the reading
// has no gauges. Call SetUsage first.
func checkScrape(b *Backend, s *Scrape) room.Reading {
	a, usage := b.Account(), b.CacheUsage()
	a.progress.readCounter(s.Work)
	hasCounter := s.Work > 0 || s.CountsPrefill
	b.capacity.freeze.read(metricsFigures{s.Running, s.Waiting, usage, s.Work}, hasCounter && s.ComputedTokens == 0)
	hasGauges := s.Known && !b.HasFrozenMetrics() && !b.Described().SlotsPerModel // a sum does not show which model's requests wait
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

// learnSlots replaces takeReading without AutoMaxActive. It learns only the number of slots.
func learnSlots(b *Backend, r *room.Reading) {
	e := room.Engine{Slots: int64(b.AllowedSlots(AutoMaxActive)), Replicas: b.Ranks(), Sequences: r.Running + r.Waiting}
	if f := b.Fleet(); f != nil {
		e.Sequences = max(e.Sequences, f.Sequences(b))
		e.Prefill = f.tables.Loads.Load(b.Number).Novel
	}
	a := b.Account()
	e.PrefillRate = b.PrefillRate()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.learner.ReadSlots(&e, r)
}
