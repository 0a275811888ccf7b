package backend

import "kvca/state/kvindex"

// A rank is overloaded when it has more requests than the engine's least loaded rank by both
// margins. Ranks of one engine often step together, so one that is far ahead slows all.
const (
	rankMarginRequests = 4
	rankMarginRatio    = 1.5
)

// ReserveRank chooses the rank that holds most of a prompt and is not overloaded, and counts a
// request there until ReleaseRank. matches has every rank that the KV index follows, by number.
// local is the number for the request's header: a server that runs ranks 4 to 7 of a larger group
// calls them 0 to 3. ok is false where the engine's own balancer does as well.
//
// Deprecated: router.Ticket.ChooseRank also works without the KV index.
func (b *Backend) ReserveRank(matches []kvindex.RankMatch) (best kvindex.RankMatch, local int, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	reported := b.engine.load.RankRequests
	if len(matches) < 2 || reported == nil && matches[0].Rank != 0 {
		return best, 0, false // without metrics, only rank 0 shows where the server's numbers begin
	}
	first := matches[0].Rank
	for rank := range reported {
		first = min(first, rank)
	}
	// Metrics are up to a second old, so a burst shows in this node's own count first.
	load := func(m kvindex.RankMatch) float64 { return max(reported[m.Rank], float64(b.rankActive[m.Rank])) }
	leastLoad, leastTokens := load(matches[0]), matches[0].Tokens
	for _, m := range matches {
		leastLoad, leastTokens = min(leastLoad, load(m)), min(leastTokens, m.Tokens)
	}
	limit := max(leastLoad+rankMarginRequests, leastLoad*rankMarginRatio)
	for _, m := range matches {
		if load(m) <= limit && (m.Tokens > best.Tokens || m.Tokens == best.Tokens && load(m) < load(best)) {
			best = m
		}
	}
	if best.Tokens <= leastTokens {
		return kvindex.RankMatch{}, 0, false
	}
	if b.rankActive == nil {
		b.rankActive = make(map[int]int)
	}
	b.rankActive[best.Rank]++
	return best, best.Rank - first, true
}

// ReleaseRank ends what ReserveRank counted.
//
// Deprecated: router.Ticket.Close releases the rank of its ChooseRank.
func (b *Backend) ReleaseRank(rank int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.rankActive[rank]--; b.rankActive[rank] == 0 {
		delete(b.rankActive, rank)
	}
}

// CacheLayout reports what the engine's metrics say of its cache: whether several ranks have one
// each, and the number of tokens that every hit is a multiple of (0 if unknown).
func (b *Backend) CacheLayout() (severalRanks bool, hitAlignment int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.engine.ranks().count > 1, b.engine.load.HitAlignment
}
