package waiting

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend"
	"kvca/proxy/internal/group"
	"kvca/proxy/internal/queue"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/state"
)

// Config has the parts that a Service works with for as long as it lives.
type Config struct {
	Router *router.Router
	Fleet  *backend.Pool
	// Queue orders the waiters for room, and SessionQueue those for places. Where one is nil, nothing waits for that.
	Queue, SessionQueue *queue.Queue
	// HasTenants reports whether room is counted by tenant.
	HasTenants func() bool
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
	// TimePerToken is the goal of requests whose tenant has none, or 0 for the default.
	TimePerToken time.Duration
	// SessionWait bounds the wait for a place; with 0 no request asks for one.
	SessionWait time.Duration
	Shares      group.Shares
}

// Service lets the requests of one node wait. Its methods may be called from any goroutine.
type Service struct {
	Reserves   Reserves
	Priorities Priorities

	cfg      Config
	settings atomic.Pointer[Settings]
	released atomic.Bool // see ReleaseSessions
	// backlogSince is when a new MaxActive has last met requests that wait inside engines, or nil.
	backlogSince atomic.Pointer[time.Time]
	heldTurns    *heldTurns
	timeouts     *timeoutTable
	// changes counts the calls of Wake.
	changes   atomic.Uint64
	changeLog changeLog
	views     views

	mu sync.Mutex
	// waiters has a channel for each request that waits, so the queue's bounds hold for it.
	waiters map[chan struct{}]struct{}
}

// New returns a service without a limit, and connects it with the fleet and the queue.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, heldTurns: newHeldTurns(cfg.Registerer), waiters: make(map[chan struct{}]struct{})}
	s.changeLog.loads = cfg.Router.WatchLoads()
	s.views.byPool = make(map[Pool]*view)
	s.Reserves.service = s
	s.Priorities.cfg = &s.cfg
	s.Priorities.users = new(queue.RecentUsers)
	s.timeouts = newTimeoutTable()
	s.settings.Store(new(Settings))
	cfg.Fleet.ObserveChoices(s.Wake)
	if cfg.Queue != nil {
		cfg.Queue.SetFleet(fleet{s})
		s.Priorities.users = &cfg.Queue.Users
	}
	return s
}

// Apply puts settings in force.
func (s *Service) Apply(settings Settings) {
	if settings.MaxActive != s.settings.Load().MaxActive && slices.ContainsFunc(s.cfg.Fleet.Status(), mayHaveBacklog) {
		s.backlogSince.Store(new(time.Now()))
	}
	s.cfg.Router.SetMaxActive(settings.MaxActive)
	if q := s.cfg.SessionQueue; q != nil {
		q.SetMaxWait(settings.SessionWait)
	}
	s.settings.Store(&settings)
	s.Wake()
}

func mayHaveBacklog(b backend.Status) bool { return b.Waiting > 0 || b.LoadUnknown && b.Active > 1 }

// Wake makes every waiter find its pool anew. Call it after a change. It does not block, and calls nothing.
func (s *Service) Wake() {
	s.changes.Add(1)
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
