package plan

import (
	"cmp"
	"slices"
	"sort"

	"kvca/bench/sim"
)

// batch is the largest batch that one recorded engine decoded, assuming that the load was spread
// evenly.
type batch struct {
	// tokens excludes cached tokens, which the requests may have shared.
	tokens, requests int
	// isLimit means that other requests were queued while the batch stayed at its peak number of
	// requests. fillsCache means the same for its peak number of tokens.
	isLimit, fillsCache bool
}

const (
	// fullShare is the fraction of its peak at which a batch counts as full. Requests in prefill
	// also hold slots, but are not visible in the batch.
	fullShare = 0.95
	// fullCacheShare is the same fraction for tokens. Preempted requests appear to keep running,
	// which inflates the peak.
	fullCacheShare = 0.85
	// queueShare is how many requests, as a share of the peak, must await their first token to
	// count as a queue.
	queueShare = 0.05
)

// batchOf samples the fleet's batch at the time of each first token. all must be sorted by arrival.
func batchOf(all answers, engines int) batch {
	arrivals := all.streamed()
	starts := slices.SortedFunc(slices.Values(arrivals), func(a, b sim.Answer) int { return cmp.Compare(firstToken(a), firstToken(b)) })
	running, tokens, waiting := make([]int, len(starts)), make([]int, len(starts)), make([]int, len(starts))
	var decoding answers
	var peak batch
	for i, start := range starts {
		now := firstToken(start)
		decoding = slices.DeleteFunc(append(decoding, start), func(a sim.Answer) bool { return end(a) <= now })
		running[i] = len(decoding)
		waiting[i] = sort.Search(len(arrivals), func(j int) bool { return arrivals[j].Arrived.Seconds() > now }) - i - 1
		tokens[i] = decoding.ownTokens(now)
		peak.tokens = max(peak.tokens, tokens[i])
		peak.requests = max(peak.requests, len(decoding))
	}
	queue := queueShare * float64(peak.requests)
	b := batch{tokens: peak.tokens / engines, requests: (peak.requests + engines - 1) / engines}
	b.isLimit = staysFull(running, fullShare*float64(peak.requests), waiting, queue)
	b.fillsCache = !b.isLimit && staysFull(tokens, fullCacheShare*float64(peak.tokens), waiting, queue)
	return b
}

func firstToken(a sim.Answer) float64 { return (a.Arrived + a.TTFT).Seconds() }

// ownTokens returns the uncached prompt tokens and the output tokens of the running responses at a
// time in seconds.
func (all answers) ownTokens(now float64) int {
	var tokens float64
	for _, a := range all {
		tokens += computed(a) + float64(a.OutputTokens)*(now-firstToken(a))/(end(a)-firstToken(a))
	}
	return int(tokens)
}

// staysFull reports whether the batch had at least fullSize in most of the samples in which more
// than queue requests waited.
func staysFull(sizes []int, fullSize float64, waiting []int, queue float64) bool {
	var queued, full int
	for i := range sizes {
		if float64(waiting[i]) > queue {
			queued++
			if float64(sizes[i]) >= fullSize {
				full++
			}
		}
	}
	return full >= minStreamed && 2*full > queued
}
