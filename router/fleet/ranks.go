package fleet

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/state/session"
)

// placedFade is the time after which work that was placed on a rank counts 37 % towards its cache's fill.
const placedFade = 10 * time.Minute

// RankLoads has the loads of one backend's data-parallel ranks. Each rank has a cache and a batch of its own, so a request can be
// given the cheapest one.
type RankLoads struct {
	count atomic.Int32 // of ranks, as the engine tells; below 2 for a single one

	mu sync.Mutex
	// first is the engine's number of the first rank. A server that runs ranks 4 to 7 of a larger group reports
	// them so, and takes requests for them as 0 to 3.
	first int
	// ranks is at least count long. It never shrinks, since tickets refer to it.
	ranks   []rankLoad
	fadedAt time.Duration
}

type rankLoad struct {
	active int64 // sequences of this node's
	// others is how many more the engine had when it last reported: those of peers, and those without a rank.
	others int64
	// placed is the novel work that this node has sent there, in bytes of CBR. It fades.
	placed float64
	// isStalled keeps requests from it while another rank is left.
	isStalled bool
}

func (l *rankLoad) requests() int64 { return l.active + l.others }

// SetRanks records the engine's data-parallel ranks. requests has the running and waiting requests of each, and
// first is the engine's number of the first one. Fewer than two mean a single cache. Ranks beyond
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

// SetRankStalled says whether a rank, counted from 0, computes nothing. It then gets no requests while another rank is left.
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

// RankRequests returns the requests that each rank is believed to have, or nil for a single rank.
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

// FirstRank returns the engine's number of its first rank.
func (l *RankLoads) FirstRank() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.first
}

// grow makes room for so many ranks. The caller holds l.mu.
func (l *RankLoads) grow(count int) {
	if missing := count - len(l.ranks); missing > 0 {
		l.ranks = slices.Grow(l.ranks, missing)[:count]
	}
}

// fade ages the placed work. The caller holds l.mu.
func (l *RankLoads) fade(now time.Duration) {
	factor := math.Exp(-float64(max(now-l.fadedAt, 0)) / float64(placedFade))
	l.fadedAt = now
	for i := range l.ranks {
		l.ranks[i].placed *= factor
	}
}

// Release undoes Reserve.
func (l *RankLoads) Release(rank int, sequences int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ranks[rank].active -= sequences
}

// RankOrder asks for the cheapest of so many ranks. Its functions run under the lock of the loads.
type RankOrder struct {
	Count     int
	Tie       uint64 // any random number; it chooses among ranks of equal price
	Sequences int64  // of the request
	// Price is that of a rank whose cache is fuller than the emptiest by so many bytes.
	Price func(rank int, requests, leastRequests, fuller float64) float64
	// The request adds Novel bytes to a rank's cache at once, and its session is expected to add Growth later.
	Novel  func(rank int) float64
	Growth float64
}

// Reserve counts a request on the cheapest rank, and returns that.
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
