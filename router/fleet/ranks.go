package fleet

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/state/session"
)

// placedFade is the time constant of the exponential decay of rankLoad.placed. After this time, a prompt counts 37 %
// toward the fill level of its rank's cache.
const placedFade = 10 * time.Minute

// RankLoads has the loads of one backend's data-parallel ranks. Each rank has its own cache and batch, so the router
// chooses the cheapest rank for each request.
type RankLoads struct {
	count atomic.Int32 // the number of ranks that the engine reports; 0 or 1 for a single rank

	mu sync.Mutex
	// first is the engine's number for the first rank. For example, a server that runs ranks 4 to 7 of a larger group
	// reports them as 4 to 7, but requests must specify them as 0 to 3.
	first int
	// ranks has at least count elements. It never shrinks, because tickets hold indexes into it.
	ranks   []rankLoad
	fadedAt time.Duration
}

type rankLoad struct {
	active int64 // sequences of this node's requests
	// others is the number of additional requests in the engine's last report. They come from peers, or did not specify
	// a rank.
	others int64
	// placed is the decaying sum of the novel bytes that this node has sent to the rank, and of the expected growth of
	// their sessions. It estimates how full the rank's cache is.
	placed float64
	// isStalled excludes the rank from routing, unless all ranks are stalled.
	isStalled bool
}

func (l *rankLoad) requests() int64 { return l.active + l.others }

// SetRanks records the engine's data-parallel ranks. requests has the number of running and waiting requests of each
// rank, and first is the engine's number for the first rank. Fewer than two ranks mean a single cache. Ranks beyond
// session.MaxRanks are ignored.
func (b *Backend) SetRanks(first int, requests []int64) {
	requests = requests[:min(len(requests), session.MaxRanks)]
	l := &b.capacity.ranks
	l.mu.Lock()
	defer l.mu.Unlock()
	l.first = first
	l.grow(len(requests))
	for i, n := range requests {
		l.ranks[i].others = max(n-l.ranks[i].active, 0)
	}
	l.count.Store(int32(len(requests)))
}

// SetRankStalled sets whether a rank, counted from 0, has stopped making progress. A stalled rank gets no requests,
// unless all ranks are stalled.
func (b *Backend) SetRankStalled(rank int, on bool) {
	l := &b.capacity.ranks
	l.mu.Lock()
	defer l.mu.Unlock()
	if rank < len(l.ranks) {
		l.ranks[rank].isStalled = on
	}
}

// Ranks returns the number of the backend's data-parallel ranks, at least 1.
func (b *Backend) Ranks() int { return max(int(b.capacity.ranks.count.Load()), 1) }

// RankRequests returns the estimated number of requests on each rank, or nil for a single rank.
func (b *Backend) RankRequests() (requests []int64) {
	l := &b.capacity.ranks
	l.mu.Lock()
	defer l.mu.Unlock()
	if count := l.count.Load(); count > 1 {
		for _, rank := range l.ranks[:count] {
			requests = append(requests, rank.requests())
		}
	}
	return requests
}

// FirstRank returns the engine's number for its first rank.
func (l *RankLoads) FirstRank() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.first
}

// grow extends l.ranks to at least count elements. The caller holds l.mu.
func (l *RankLoads) grow(count int) {
	if missing := count - len(l.ranks); missing > 0 {
		l.ranks = slices.Grow(l.ranks, missing)[:count]
	}
}

// fade applies the exponential decay to each rank's placed bytes. The caller holds l.mu.
func (l *RankLoads) fade(now time.Duration) {
	factor := math.Exp(-float64(max(now-l.fadedAt, 0)) / float64(placedFade))
	l.fadedAt = now
	for i := range l.ranks {
		l.ranks[i].placed *= factor
	}
}

// Release removes the sequences that Reserve has added. The placed bytes remain, because the prompt stays cached.
func (l *RankLoads) Release(rank int, sequences int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ranks[rank].active -= sequences
}

// RankOrder asks Reserve for the cheapest of Count ranks. Its functions are called with the lock of the RankLoads held.
type RankOrder struct {
	Count     int
	Tie       uint64 // a random number that breaks ties
	Sequences int64  // the request's number of sequences
	// Price returns the cost of a rank. fuller is the number of bytes by which its cache is fuller than the emptiest
	// cache.
	Price func(rank int, requests, leastRequests, fuller float64) float64
	// The request adds Novel bytes to a rank's cache immediately, and its session is expected to add Growth bytes
	// later.
	Novel  func(rank int) float64
	Growth float64
}

// Reserve counts a request on the cheapest rank, and returns that rank. It uses rank 0 if all ranks are stalled.
func (l *RankLoads) Reserve(o *RankOrder, now time.Duration) (best int) {
	start := int(o.Tie % uint64(o.Count))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.grow(o.Count)
	l.fade(now)
	leastRequests, leastPlaced := math.Inf(1), math.Inf(1)
	for _, load := range l.ranks[:o.Count] {
		leastRequests = min(leastRequests, float64(load.requests()))
		leastPlaced = min(leastPlaced, load.placed)
	}
	least := math.Inf(1)
	for i := range o.Count {
		rank := (start + i) % o.Count
		load := &l.ranks[rank]
		if load.isStalled {
			continue
		}
		if price := o.Price(rank, float64(load.requests()), leastRequests, load.placed-leastPlaced); price < least {
			best = rank
			least = price
		}
	}
	l.ranks[best].active += o.Sequences
	l.ranks[best].placed += o.Novel(best)
	l.ranks[best].placed += o.Growth
	return best
}
