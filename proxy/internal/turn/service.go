package turn

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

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
	// Queue orders the waiters for slots, and SessionQueue those for places. Where one is nil, nothing waits for that.
	Queue, SessionQueue *tenant.Queue
	// HasTenants says that the slots are counted by tenant.
	HasTenants bool
	// Roster returns the tenants of the moment, or nil. Allows reports whether one of them may use a model.
	Roster func() *tenant.Roster
	Allows func(t *tenant.Tenant, model string) bool
	// Registerer may be nil.
	Registerer prometheus.Registerer
}

// Settings are what a reload may change. They hold for requests that wait already.
type Settings struct {
	// MaxActive is the slots of a backend of weight 1; 0 is no limit. It may be router.AutoMaxActive.
	MaxActive int
	// SessionWait bounds the wait for a place; with 0 no request asks for one.
	SessionWait time.Duration
	Shares      group.Shares
}

// Service gives the requests of one node their turns. Its methods may be called from any goroutine.
type Service struct {
	cfg       Config
	settings  atomic.Pointer[Settings]
	reserves  atomic.Pointer[reserveTable] // see currentReserves
	classes   atomic.Pointer[classTable]   // see classTableFor
	released  atomic.Bool                  // see ReleaseSessions
	heldTurns *heldTurns
	timeouts  *timeoutTable

	mu sync.Mutex
	// waiters has a channel for each request that waits, so the queue's bounds hold for it.
	waiters map[chan struct{}]struct{}
	// counts has the number of those that wait for a slot in each line.
	counts map[line]int
}

// line is where a request waits for a slot.
type line struct {
	pool  Pool
	class int
}

// New returns a service without a limit, and connects it with the fleet and the queue.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, heldTurns: newHeldTurns(cfg.Registerer), waiters: make(map[chan struct{}]struct{}), counts: make(map[line]int)}
	s.timeouts = newTimeoutTable()
	s.settings.Store(new(Settings))
	cfg.Fleet.ObserveChoices(s.Wake)
	if cfg.Queue != nil {
		cfg.Queue.SetGroups(s.groupOf)
		cfg.Queue.SetRoomForNeed(s.roomForNeed)
		cfg.Queue.SetReserves(s.reservesOf)
		cfg.Queue.SetReserveScopes(s.reserveScope)
	}
	return s
}

// Apply puts settings in force.
func (s *Service) Apply(settings Settings) {
	s.cfg.Router.SetMaxActive(settings.MaxActive)
	if q := s.cfg.SessionQueue; q != nil {
		q.SetMaxWait(settings.SessionWait)
	}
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
func (s *Service) subscribe() chan struct{} {
	changed := make(chan struct{}, 1)
	state.Wake(changed)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiters[changed] = struct{}{}
	return changed
}

func (s *Service) unsubscribe(changed chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.waiters, changed)
}

// addWaiters changes the count of a line by n.
func (s *Service) addWaiters(at line, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts[at] += n
	if s.counts[at] == 0 {
		delete(s.counts, at)
	}
}

// othersWait reports whether this node has a waiter of that class or an earlier one for any backend of the pool's side.
func (s *Service) othersWait(at line) bool {
	side := Pool{Model: at.pool.Model, Side: at.pool.Side}
	s.mu.Lock()
	defer s.mu.Unlock()
	for class := range at.class + 1 {
		if s.counts[line{side, class}] > 0 {
			return true
		}
	}
	return false
}
