package reported

import (
	"maps"
	"math"
	"slices"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/router/ticket"
)

// RankRange is the data-parallel ranks of one engine, by the engine's own numbers. The zero value
// is a single rank.
type RankRange struct{ First, Count int }

// RankLimit is the number of ranks that an engine reported when it rejected a rank. It is needed
// because the engine's start flags and metrics keep listing ranks that are gone. The zero value is
// no limit.
type RankLimit struct {
	Ranks int
	Until time.Time
}

// at returns the limit, or 0 if there is none.
func (l RankLimit) at(now time.Time) int {
	if now.Before(l.Until) {
		return l.Ranks
	}
	return 0
}

// ranksInMetrics returns the range that a scrape has figures for.
func ranksInMetrics(load *dialect.Load) RankRange {
	if len(load.RankRequests) < 2 {
		return RankRange{}
	}
	numbers := slices.Sorted(maps.Keys(load.RankRequests))
	return RankRange{numbers[0], min(numbers[len(numbers)-1]-numbers[0]+1, dialect.MaxRanks)}
}

// Ranks returns all ranks of the engine. The metrics of an engine that spans several hosts may
// cover only one host, so a larger count from the start flags overrides the count from the metrics.
// RankLimit lowers either count.
func (e *Engine) Ranks(now time.Time) RankRange {
	r := e.Cache.ranks
	if e.Properties.Ranks > r.Count {
		r = RankRange{0, e.Properties.Ranks}
	}
	if limit := e.RankLimit.at(now); limit > 0 {
		r.Count = min(r.Count, limit)
	}
	return r
}

// TakesRank reports whether a request for a path may specify a rank. With a RankLimit of 1, no
// request specifies one.
func (e *Engine) TakesRank(path string, now time.Time) bool {
	return e.RankLimit.at(now) != 1 && !e.Dialect.IgnoresRank(path, e.Version)
}

// RankAt returns the engine's rank with this Local number.
func (e *Engine) RankAt(local int, now time.Time) ticket.Rank {
	own := e.Ranks(now)
	return ticket.Rank{Local: local, Reported: own.First + local, Count: own.Count}
}

// RankNumber returns the number by which a request specifies one of the engine's ranks. On a host
// that runs ranks 4 to 7 of a larger group, Local counts from 0 to 3, and Reported from 4 to 7.
func (e *Engine) RankNumber(r ticket.Rank) int {
	if dialect.NumbersRanksOverGroup(e.Models.Owner()) {
		return r.Reported
	}
	return r.Local
}

// RankRequests returns the number of requests on each of the given ranks. A rank that the metrics
// omit gets the mean of the others.
func (e *Engine) RankRequests(ranks RankRange) []int64 {
	mean := 0.0
	for _, n := range e.Load.RankRequests {
		mean += n / float64(len(e.Load.RankRequests))
	}
	requests := make([]int64, ranks.Count)
	for i := range requests {
		n, known := e.Load.RankRequests[ranks.First+i]
		if !known {
			n = math.Round(mean)
		}
		requests[i] = int64(min(n, dialect.MaxSlots))
	}
	return requests
}

// OverAllRanks scales a sum over the ranks in the metrics to the whole engine.
func (e *Engine) OverAllRanks(sum int) int {
	if covered := max(e.Cache.ranks.Count, 1); e.Properties.Ranks > covered {
		return sum / covered * e.Properties.Ranks
	}
	return sum
}
