package turn

import (
	"sync"
	"sync/atomic"

	"kvca/proxy/backend"
	"kvca/proxy/internal/group"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/state"
)

// Config has the parts that a Service works with for as long as it lives.
type Config struct {
	Router *router.Router
	Fleet  *backend.Pool
	// Queue orders the waiters. Without it, Take must not be called.
	Queue *tenant.Queue
	// HasTenants says that the slots are counted by tenant.
	HasTenants bool
}

// Settings are what a reload may change. They hold for requests that wait already.
type Settings struct {
	// MaxActive is the slots of a backend of weight 1; 0 is no limit.
	MaxActive int
	Shares    group.Shares
}

// Service gives the requests of one node their turns. Its methods may be called from any goroutine.
type Service struct {
	cfg      Config
	settings atomic.Pointer[Settings]

	mu sync.Mutex
	// waiters has a channel for each request that waits, so the queue's bounds hold for it.
	waiters map[chan struct{}]struct{}
	// counts has the number of those in each pool and class.
	counts map[place]int
}

// place is where a request waits.
type place struct {
	pool  Pool
	class int
}

// New returns a service without a limit.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, waiters: make(map[chan struct{}]struct{}), counts: make(map[place]int)}
	s.settings.Store(new(Settings))
	return s
}

// Apply puts settings in force.
func (s *Service) Apply(settings Settings) {
	s.settings.Store(&settings)
	s.Wake()
}

// Wake makes every waiter find its pool anew. Call it after a change. It does not block, and calls nothing.
func (s *Service) Wake() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for changed := range s.waiters {
		state.Wake(changed)
	}
}

// subscribe returns a channel that Wake signals, until unsubscribe. It has a signal already, for a change that came
// after the caller has read the fleet.
func (s *Service) subscribe(at place) chan struct{} {
	changed := make(chan struct{}, 1)
	state.Wake(changed)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiters[changed] = struct{}{}
	s.counts[at]++
	return changed
}

func (s *Service) unsubscribe(at place, changed chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.waiters, changed)
	s.counts[at]--
	if s.counts[at] == 0 {
		delete(s.counts, at)
	}
}

// othersWait reports whether this node has a waiter of that class or an earlier one for any backend of the pool's side.
func (s *Service) othersWait(at place) bool {
	side := Pool{Model: at.pool.Model, Side: at.pool.Side}
	s.mu.Lock()
	defer s.mu.Unlock()
	for class := range at.class + 1 {
		if s.counts[place{side, class}] > 0 {
			return true
		}
	}
	return false
}
