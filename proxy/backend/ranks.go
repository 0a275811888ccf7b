package backend

import (
	"maps"
	"math"
	"slices"

	"kvca/proxy/internal/dialect"
)

// rankRange is the data-parallel ranks of one engine, by its own numbers. The zero value is a single rank.
type rankRange struct{ first, count int }

// ranksInMetrics returns the range that a scrape has figures for.
func ranksInMetrics(load *dialect.Load) rankRange {
	if len(load.RankRequests) < 2 {
		return rankRange{}
	}
	numbers := slices.Sorted(maps.Keys(load.RankRequests))
	return rankRange{numbers[0], min(numbers[len(numbers)-1]-numbers[0]+1, dialect.MaxRanks)}
}

// ranks returns all ranks of the engine. The metrics of an engine over several hosts may cover only one of them.
func (e *engineState) ranks() rankRange {
	if e.toldRanks > e.cache.ranks.count {
		return rankRange{0, e.toldRanks}
	}
	return e.cache.ranks
}

// overAllRanks scales a sum over the ranks in the metrics to the whole engine.
func (e *engineState) overAllRanks(sum int) int {
	if reported := max(e.cache.ranks.count, 1); e.toldRanks > reported {
		return sum / reported * e.toldRanks
	}
	return sum
}

// publishRanks tells the router the engine's ranks and their requests. A rank that the metrics lack counts as
// having the mean.
func (b *Backend) publishRanks() {
	b.mu.Lock()
	ranks, reported := b.engine.ranks(), b.engine.load.RankRequests
	b.mu.Unlock()
	mean := 0.0
	for _, n := range reported {
		mean += n / float64(len(reported))
	}
	requests := make([]int64, ranks.count)
	for i := range requests {
		n, known := reported[ranks.first+i]
		if !known {
			n = math.Round(mean)
		}
		requests[i] = int64(min(n, dialect.MaxSlots))
	}
	b.facts.SetRanks(ranks.first, requests)
}

// RankStatus describes one data-parallel rank of an engine.
type RankStatus struct {
	// Rank is the number by which requests name it.
	Rank int `json:"rank"`
	// Requests are those that run or wait there, as far as this node knows.
	Requests int64 `json:"requests"`
	// CacheTokens is its part of the backend's cache, 0 if that is unknown.
	CacheTokens int `json:"cache_tokens"`
}

// rankStatus lists the ranks of an engine whose cache has so many tokens in all; nil for a single rank.
func (b *Backend) rankStatus(cacheTokens int) (list []RankStatus) {
	requests := b.facts.RankRequests()
	for rank, n := range requests {
		list = append(list, RankStatus{Rank: rank, Requests: n, CacheTokens: cacheTokens / len(requests)})
	}
	return list
}
