package backend

import (
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/router/ticket"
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

// ranks returns all ranks of the engine. The metrics of an engine over several hosts may cover only one of them. So a larger count from the
// engine's start flags (toldRanks) wins over that of its metrics (cache.ranks). A recent refusal lowers either.
func (e *engineState) ranks() rankRange {
	r := e.cache.ranks
	if e.toldRanks > r.count {
		r = rankRange{0, e.toldRanks}
	}
	if limit := e.rankLimit.at(time.Now()); limit > 0 {
		r.count = min(r.count, limit)
	}
	return r
}

// rankLimitTime is how long refused ranks stay unused. Nothing says when an engine has grown again, so one
// request then tries.
const rankLimitTime = 5 * time.Minute

// rankLimit is the number of ranks that an engine named when it refused one. Its start flags and its
// metrics keep those that are gone.
type rankLimit struct {
	ranks int
	until time.Time
}

// at returns the limit, 0 for none.
func (l rankLimit) at(now time.Time) int {
	if now.Before(l.until) {
		return l.ranks
	}
	return 0
}

// ReportRankRefusal drops the ranks that the engine lacks by the text of an error whose cause is NoSuchRank.
func (b *Backend) ReportRankRefusal(text []byte) {
	ranks, refused := dialect.ParseRankRefusal(text)
	if refused {
		b.limitRanks(ranks)
	}
}

// ReportRefusedRanks says that the engine has refused a request with a rank in unknown words, and served it without. It
// then chooses its ranks by itself for a while.
func (b *Backend) ReportRefusedRanks() { b.limitRanks(1) }

func (b *Backend) limitRanks(ranks int) {
	b.mu.Lock()
	before := b.engine.ranks().count
	b.engine.rankLimit = rankLimit{ranks, time.Now().Add(rankLimitTime)}
	b.mu.Unlock()
	b.publishRanks()
	if ranks < before {
		b.pool.log.Warn("backend refuses data-parallel ranks that it reports", "backend", b.config.ID, "ranks", ranks, "reported", before)
	}
}

// TakesRank reports whether a request for a path may name one of the engine's ranks. A limit of one rank, which ReportRefusedRanks sets,
// means that requests name none.
func (b *Backend) TakesRank(path string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.engine.rankLimit.at(time.Now()) != 1 && !b.Dialect().IgnoresRank(path, b.engine.version)
}

// RankNumber returns the number by which a request names one of the engine's ranks. On a host that runs ranks 4 to 7 of a larger group,
// Local counts from 0 to 3, and Reported from 4 to 7.
func (b *Backend) RankNumber(r ticket.Rank) int {
	if dialect.NumbersRanksOverGroup(b.owner()) {
		return r.Reported
	}
	return r.Local
}

// RankAt returns the engine's rank with this Local number.
func (b *Backend) RankAt(local int) ticket.Rank {
	b.mu.Lock()
	defer b.mu.Unlock()
	own := b.engine.ranks()
	return ticket.Rank{Local: local, Reported: own.first + local, Count: own.count}
}

// SharesRankNumber reports whether a request that names a rank of other may be sent to b unchanged.
func (b *Backend) SharesRankNumber(other *Backend, r ticket.Rank) bool {
	b.mu.Lock()
	own := b.engine.ranks()
	b.mu.Unlock()
	first, number := b.RankNumber(ticket.Rank{Reported: own.first}), other.RankNumber(r)
	return number >= first && number < first+b.facts.Ranks()
}

// readVersion asks an engine with several ranks for its version, if that decides where it takes a rank.
func (w *watcher) readVersion(ctx context.Context) {
	if w.facts.Ranks() < 2 || !w.Dialect().RanksNeedVersion() {
		return
	}
	version, err := dialect.ReadVersion(w.getter(ctx))
	if err != nil {
		w.pool.log.Debug("cannot read backend version", "backend", w.config.ID, "error", err)
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.engine.version = version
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
	// Rank counts the engine's ranks from 0. Requests name it by that number, except where RankNumber counts over a larger group.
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
