package load

import (
	"sync"
	"sync/atomic"
	"time"
)

// maxServed bounds the list of marked requests that a fleet remembers.
const maxServed = 1 << 18

// FakeStats is what a fleet was asked since it started.
type FakeStats struct {
	Backends []BackendStats `json:"backends"`
	// Served lists the marked requests in the order in which they ended.
	Served []Served `json:"served"`
}

// Active returns the requests in flight on all backends.
func (s FakeStats) Active() (n int64) {
	for _, b := range s.Backends {
		n += b.Active
	}
	return n
}

// BackendStats are the counts of one backend.
type BackendStats struct {
	Requests int64 `json:"requests"`
	Active   int64 `json:"active"`
	// Peak is the greatest Active at the end of a request's delay. By then a process that was stopped has
	// dropped the requests whose clients left meanwhile.
	Peak int64 `json:"peak"`
	// Cancelled counts clients that left before their answer was complete,
	// Broken those that left before their request was.
	Cancelled int64 `json:"cancelled"`
	Broken    int64 `json:"broken"`
	// Checked counts bodies with ChecksumHeader, Corrupt those that differed from it.
	Checked int64 `json:"checked"`
	Corrupt int64 `json:"corrupt"`
}

// Served is one marked request that arrived whole.
type Served struct {
	Conversation int  `json:"conversation"`
	Turn         int  `json:"turn"`
	Backend      int  `json:"backend"`
	Cancelled    bool `json:"cancelled"`
	// Ended is when the answer was complete or the client was seen to be gone.
	Ended time.Time `json:"ended"`
}

type counters struct {
	requests, active, peak, cancelled, broken, checked, corrupt atomic.Int64
}

// notePeak raises the peak to the requests of this moment.
func (c *counters) notePeak() {
	active := c.active.Load()
	for peak := c.peak.Load(); active > peak && !c.peak.CompareAndSwap(peak, active); {
		peak = c.peak.Load()
	}
}

func (c *counters) stats() BackendStats {
	return BackendStats{
		Requests:  c.requests.Load(),
		Active:    c.active.Load(),
		Peak:      c.peak.Load(),
		Cancelled: c.cancelled.Load(),
		Broken:    c.broken.Load(),
		Checked:   c.checked.Load(),
		Corrupt:   c.corrupt.Load(),
	}
}

// requestLog is the list of marked requests of all backends of a fleet.
type requestLog struct {
	mu     sync.Mutex
	served []Served
}

func (b *requestLog) add(s Served) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.served) < maxServed {
		b.served = append(b.served, s)
	}
}

func (b *requestLog) list() []Served {
	b.mu.Lock()
	defer b.mu.Unlock()
	return append([]Served{}, b.served...)
}
