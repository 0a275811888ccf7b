package backend

import (
	"context"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
	"kvca/router/ticket"
)

// rankLimitTime is how long rejected ranks stay unused. The gateway can't tell when an engine has
// grown again, so one request then tries.
const rankLimitTime = 5 * time.Minute

// ReportRankRefusal drops the ranks that the engine lacks, according to the text of an error whose
// cause is NoSuchRank.
func (b *Backend) ReportRankRefusal(text []byte) {
	ranks, refused := dialect.ParseRankRefusal(text)
	if refused {
		b.limitRanks(ranks)
	}
}

// ReportRefusedRanks records that the engine has rejected a request with a rank, with an unknown
// error message, and has served it without the rank. The engine then chooses its ranks by itself
// for a while.
func (b *Backend) ReportRefusedRanks() { b.limitRanks(1) }

func (b *Backend) limitRanks(ranks int) {
	var before int
	b.engine.Update(func(e *reported.Engine) {
		before = e.Ranks(time.Now()).Count
		e.RankLimit = reported.RankLimit{Ranks: ranks, Until: time.Now().Add(rankLimitTime)}
	})
	b.publishRanks()
	if ranks < before {
		b.pool.log.Warn("backend rejects data-parallel ranks that it reports", "backend", b.config.ID, "ranks", ranks, "reported", before)
	}
}

// SharesRankNumber reports whether a request that specifies a rank of other may be sent to b
// unchanged.
func (b *Backend) SharesRankNumber(other *Backend, r ticket.Rank) bool {
	e := b.Reported()
	first, number := e.RankNumber(e.RankAt(0, time.Now())), other.Reported().RankNumber(r)
	return number >= first && number < first+b.facts.Ranks()
}

// readVersion asks an engine with several ranks for its version, if that decides where it takes a
// rank.
func (w *watcher) readVersion(ctx context.Context) {
	if w.facts.Ranks() < 2 || !w.Dialect().RanksNeedVersion() {
		return
	}
	version, err := dialect.ReadVersion(w.getter(ctx))
	if err != nil {
		w.pool.log.Debug("cannot read backend version", "backend", w.config.ID, "error", err)
		return
	}
	w.engine.Update(func(e *reported.Engine) { e.Version = version })
}

// publishRanks passes the engine's ranks and their requests to the router.
func (b *Backend) publishRanks() {
	e := b.Reported()
	ranks := e.Ranks(time.Now())
	b.facts.SetRanks(ranks.First, e.RankRequests(ranks))
}

// RankStatus describes one data-parallel rank of an engine.
type RankStatus struct {
	// Rank counts the engine's ranks from 0. Requests specify it by that number, except where the
	// engine counts over a larger group.
	Rank int `json:"rank"`
	// Requests are those that run or wait there, as far as this node knows.
	Requests int64 `json:"requests"`
	// CacheTokens is its part of the backend's cache, 0 if that is unknown.
	CacheTokens int `json:"cache_tokens"`
}

// rankStatus lists the ranks of an engine whose cache has cacheTokens in all. It returns nil for a
// single rank.
func rankStatus(requests []int64, cacheTokens int) (list []RankStatus) {
	for rank, n := range requests {
		list = append(list, RankStatus{Rank: rank, Requests: n, CacheTokens: cacheTokens / len(requests)})
	}
	return list
}
