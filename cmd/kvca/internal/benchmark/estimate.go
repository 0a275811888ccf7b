package benchmark

import (
	"math"
	"slices"
	"time"

	"kvca/bench/load"
)

// The check measures neither long contexts nor full caches, so the estimate assumes those of a dense model on a GPU.
const (
	// attentionTokens is the length of a prompt whose tokens cost twice as much as those of a short one.
	attentionTokens = 160_000
	// Reading a full cache adds cacheReadSeconds to a step, and at most cacheReadSteps idle steps.
	cacheReadSeconds, cacheReadSteps = 0.02, 3
	// pacedBatchShare is the part of its throughput that a batch keeps when it gives way to chats.
	pacedBatchShare = 0.6
)

// demand is the prefill and the memory that clients ask of a fleet, in tokens.
type demand struct {
	// fresh tokens must be computed, and repeated ones may come from a cache. Both are weighted for attention.
	fresh, repeated float64
	// contexts is the sum of each client's mean prompt.
	contexts float64
}

// demandOf leaves text that many sessions share out of the repeated tokens, since it stays cached with any balancer.
func (f fleet) demandOf(clients []client) (d demand) {
	const commonUses = 8 // from then on, a piece is in all caches
	uses := make(map[load.Piece]int)
	for _, c := range clients {
		var prompts, requests float64
		for _, session := range c.sessions {
			// These have each turn's tokens with its answer, and the common ones among them.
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
	return d.contexts / float64(f.engines*f.cacheTokens)
}

// roundTime estimates how long both sides together take for a round, if the other side ignores the caches.
// It only plans the run: the rounds that are played follow the clock.
func (f fleet) roundTime(w *workload) (mean time.Duration) {
	for round := range minRounds { // those of a trace differ much
		mean += f.bothSidesTime(w, w.clients(round, w.turns)) / minRounds
	}
	return mean
}

func (f fleet) bothSidesTime(w *workload, clients []client) time.Duration {
	d := f.demandOf(clients)
	fill := f.cacheFill(d)
	// These are the shares of the repeated tokens that each side computes again.
	ourMisses, theirMisses := 0.0, min(max(fill, 1-1/math.Sqrt(float64(f.allRanks()))), 1)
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
	shifts := max(fill, 1) // in which the clients run, since the engines have no room for all
	if f.slots > 0 {
		shifts = max(shifts, float64(len(clients))/float64(f.engines*f.slots))
	}
	return ourPrefill + theirPrefill + 2*f.longestClient(clients, seconds(shifts*step.Seconds()))
}

// longestClient returns when the last client ends if prefill takes no time, and each token of an answer takes step.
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
