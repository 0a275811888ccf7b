package waiting

import (
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend"
	"kvca/proxy/backend/group"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue"
	"kvca/router/queue/admission"
	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
	"kvca/state"
	"kvca/state/queuemsg"
	"kvca/state/ring"
)

// Config has the parts that a Service works with for as long as it lives.
type Config struct {
	Router *router.Router
	Fleet  *backend.Pool
	// Queue orders the requests that wait for capacity, and SessionQueue orders those that wait for
	// session admission. If one is nil, no request waits at that stage.
	Queue, SessionQueue *queue.Queue
	// HasTenants reports whether capacity is counted by tenant.
	HasTenants func() bool
	// Roster returns the tenants of the moment, or nil. Allows reports whether one of them may use
	// a model.
	Roster func() *tenant.Roster
	Allows func(t *tenant.Tenant, model string) bool
	// Registerer may be nil.
	Registerer prometheus.Registerer
}

// Settings has the values that a reload may change. New values also apply to requests that are
// already queued.
type Settings struct {
	// MaxActive is the slots of a backend of weight 1; 0 is no limit. It may be
	// fleet.AutoMaxActive.
	MaxActive int
	// IsFair makes a MaxActive of 0 act as fleet.AutoMaxActive on contested engines. It needs Run.
	IsFair bool
	// TimePerToken is the goal of requests whose tenant has none, or 0 for the default.
	TimePerToken time.Duration
	// SessionWait bounds the wait for session admission, and 0 turns it off. It may be
	// router.AutoSessionWait.
	SessionWait time.Duration
	Shares      group.Shares
}

// Service lets the requests of one node wait. Its methods may be called from any goroutine.
type Service struct {
	Reserves   Reserves
	Priorities Priorities

	cfg Config
	// settings has the values in force, which activate derives from given and isQueueNeeded.
	settings      atomic.Pointer[Settings]
	applying      sync.Mutex // guards the next two fields
	given         Settings
	isQueueNeeded bool

	released atomic.Bool // see ReleaseWaiters
	// backlogSince is when MaxActive last changed while requests were waiting inside engines or
	// under IsFair, or nil.
	backlogSince atomic.Pointer[time.Time]
	heldTurns    *heldTurns
	timeouts     *timeoutTable
	// changes counts the calls of Wake.
	changes   atomic.Uint64
	changeLog changeLog
	views     views
	adoptions adoptions

	mu sync.Mutex
	// waiters has a channel for each queued request, so the queue's bounds also limit this map.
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
		cfg.Queue.SetFleet(queueFleet{s})
		cfg.Queue.SetEngineLists(engineLists{Service: s})
		s.Priorities.users = &cfg.Queue.Users
	}
	if cfg.SessionQueue != nil {
		cfg.SessionQueue.SetEngineLists(engineLists{Service: s, isForPlaces: true})
	}
	return s
}

// Apply activates new settings.
func (s *Service) Apply(settings Settings) {
	s.applying.Lock()
	defer s.applying.Unlock()
	if settings.MaxActive != s.given.MaxActive && (s.IsFair() && s.isQueueNeeded || slices.ContainsFunc(s.cfg.Fleet.Status(), mayHaveBacklog)) {
		s.backlogSince.Store(new(time.Now()))
	}
	if q := s.cfg.SessionQueue; q != nil {
		q.SetMaxWait(LongestHold(settings.SessionWait))
	}
	s.given = settings
	s.activate()
}

// activate puts the settings in force. The caller holds s.applying.
func (s *Service) activate() {
	settings := s.given
	settings.IsFair = settings.IsFair && settings.MaxActive == 0 && s.cfg.Queue != nil
	if settings.IsFair && s.isQueueNeeded {
		settings.MaxActive = fleet.AutoMaxActive
	}
	s.cfg.Router.SetMaxActive(settings.MaxActive)
	s.settings.Store(&settings)
	s.Wake()
}

func mayHaveBacklog(b backend.Status) bool { return b.Waiting > 0 || b.LoadUnknown && b.Active > 1 }

// Wake makes every waiter look up its pool again. Call it after a change. It does not block, and
// calls no other component.
func (s *Service) Wake() {
	s.changes.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	for changed := range s.waiters {
		state.Wake(changed)
	}
}

// subscribe returns a channel that Wake signals until unsubscribe is called. The channel starts
// with a signal, in case something changed after the caller read the fleet.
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

// queueFleet is the queue's view of a Service. It implements queue.Fleet, queue.GroupNames and
// admission.ChangeLog.
type queueFleet struct{ *Service }

// changeLog records which changes of the fleet the scheduler has seen. The queue's lock guards it.
type changeLog struct {
	loads *router.LoadChanges
	// changes is the value of Service.changes at the last call of AppendChanged.
	changes uint64
}

// AppendChanged appends the keys of the engines whose load has changed since the last call, so that
// the scheduler reads only those engines again. isComplete is false if the scheduler has to read
// all engines.
func (s queueFleet) AppendChanged(to []uint64) (keys []uint64, isComplete bool) {
	log := &s.changeLog
	seen := log.changes
	log.changes = s.changes.Load()
	keys, isComplete = log.loads.AppendKeys(to)
	return keys, isComplete && log.changes == seen
}

func (s queueFleet) ReadEngine(pool string, key uint64) (admission.Engine, bool) {
	return s.cfg.Router.ReadEngine(key, ParsePool(pool).Model)
}

// Group returns the same name for all pools that have backends in common.
func (s queueFleet) Group(pool string) string {
	p := ParsePool(pool)
	return s.GroupName(s.cfg.Fleet.SlotSharing(p.Model).Group, p.Side)
}

// AppendEngines appends the state of each engine of a pool. isLimited is false if the pool has no
// limit. It uses the current limit, because a waiter that was held to an earlier, lower limit would
// be starved by later requests.
func (s queueFleet) AppendEngines(to []admission.Engine, pool string) (engines []admission.Engine, isLimited bool) {
	p := ParsePool(pool)
	switch {
	case !s.isLimited(p.Model):
		return to, false
	case s.lacksEngines(p):
		return to, true
	}
	backends := s.Backends(p)
	engines = s.cfg.Router.AppendModelEngines(to, p.Model, backends, p.pinAmong(backends))
	return engines, len(engines) > len(to)
}

// hasPool reports whether this node has backends in a pool, and a limit for them.
func (s *Service) hasPool(pool string) bool {
	p := ParsePool(pool)
	members, _ := s.cfg.Fleet.Model(p.Model)
	hasOnly := p.Only == "" || slices.ContainsFunc(members, func(b *fleet.Backend) bool { return b.ID == p.Only })
	return s.isLimited(p.Model) && len(members) > 0 && hasOnly
}

func (s queueFleet) Reserves(pool string) []waitlist.Reserves { return s.Service.Reserves.ofPool(pool) }

func (s queueFleet) ReserveScope(pool string) string { return s.Service.Reserves.scopeOf(pool) }

const (
	// maxViewAge is how long a view of a large pool stays cached, unless the fleet changes.
	maxViewAge = 250 * time.Millisecond
	// maxViews bounds the number of cached views.
	maxViews = 1024
)

// view is a snapshot of a pool as this node sees it. Only the fields after mu change.
type view struct {
	backends         []*fleet.Backend
	hasSlotsPerModel bool
	// members is a fingerprint of the pool's backends and of the kind of limit. A waiter re-enters
	// the queue when it changes.
	members uint64
	// down has the keys of the backends that are not eligible.
	down []uint64

	mu       sync.Mutex
	counters map[string]*router.SlotCounter // by model
	rooms    map[needClass]int
	usable   *usableEngines // nil until it is needed
}

// needClass identifies the needs of one priority whose sizes differ by less than a factor of two.
type needClass struct {
	priority room.Priority
	sizeBits int
}

// perModelMark is added to the fingerprints of backends with slots for each model. No backend's ID
// has a space.
var perModelMark = ring.Key("slots per model")

func (v *view) isLarge() bool { return len(v.backends) > admission.MaxSmallPool }

// roomForNeed returns the result of count, which reads all engines. A large pool's view caches the
// result for similar needs. That is exact enough to decide whether a request may enter a full
// queue, or overtake the waiters of other pools.
func (v *view) roomForNeed(n room.Need, count func() int) int {
	if !v.isLarge() {
		return count()
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	class := needClass{n.Priority, bits.Len64(uint64(n.Prompt + n.Answer))}
	if _, isKnown := v.rooms[class]; !isKnown {
		v.rooms[class] = count()
	}
	return v.rooms[class]
}

// views caches the views of large pools, since each request asks for its pool's view several times.
type views struct {
	mu     sync.Mutex
	byPool map[Pool]*view
	// The views are valid until this time, or until Service.changes differs from changes.
	until   time.Time
	changes uint64
}

// viewOf returns the current view of a pool.
func (s *Service) viewOf(p Pool) *view {
	all := &s.views
	all.mu.Lock()
	defer all.mu.Unlock()
	if changes := s.changes.Load(); len(all.byPool) == 0 || changes != all.changes || time.Now().After(all.until) {
		clear(all.byPool)
		all.changes = changes
	}
	if v := all.byPool[p]; v != nil {
		return v
	}
	v := s.newView(p)
	if v.isLarge() && len(all.byPool) < maxViews {
		if len(all.byPool) == 0 {
			all.until = time.Now().Add(maxViewAge)
		}
		all.byPool[p] = v
	}
	return v
}

func (s *Service) newView(p Pool) *view {
	v := &view{backends: s.Backends(p), members: s.cfg.Fleet.Fingerprint(p.Model)}
	if v.isLarge() {
		v.counters = make(map[string]*router.SlotCounter)
		v.rooms = make(map[needClass]int)
	}
	if s.isAuto() {
		v.members = ring.Mix(v.members)
	}
	v.hasSlotsPerModel = slices.ContainsFunc(v.backends, (*fleet.Backend).HasSlotsPerModel)
	if v.hasSlotsPerModel {
		v.members += perModelMark
	}
	for _, b := range v.backends {
		if b.Eligibility() != fleet.Eligible {
			v.down = append(v.down, ring.Key(b.ID))
		}
	}
	return v
}

// slots returns router.Router.ModelSlots for a pool's backends and one model.
func (s *Service) slots(in Pool, model string) (slots, free int) {
	v, most := s.viewOf(in), s.settings.Load().MaxActive
	if !v.isLarge() {
		return s.cfg.Router.ModelSlots(model, v.backends, most)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.counters[model] == nil {
		v.counters[model] = s.cfg.Router.NewSlotCounter(model, v.backends, most)
	}
	return v.counters[model].Slots()
}

// usableIn returns the engines to which this node would send a pool's requests. There are none
// while the pool waits for an engine to start.
func (s *Service) usableIn(p Pool, v *view) *usableEngines {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.usable != nil {
		return v.usable
	}
	u := new(usableEngines)
	if v.isLarge() {
		u.subsets = make(map[*queue.Subset][]*fleet.Backend)
	}
	best := new(query.Request).BestEligibility(v.backends)
	hasAny := best == fleet.Eligible || best != fleet.Ineligible && !s.lacksEngines(p)
	for _, b := range v.backends {
		if hasAny && b.Eligibility() <= best {
			u.backends = append(u.backends, b)
			u.list.Usable = append(u.list.Usable, ring.Key(b.ID))
		} else {
			u.list.Down = append(u.list.Down, ring.Key(b.ID))
		}
	}
	u.list.Fingerprint = queue.Fingerprint(u.list.Usable)
	v.usable = u
	return u
}

// roomLimit returns the kind of limit under which a pool's requests wait, or 0 if they don't.
func (s *Service) roomLimit(p Pool) queuemsg.Limit {
	switch {
	case s.settings.Load().MaxActive > 0:
		return queuemsg.SlotLimit
	case s.isLimited(p.Model):
		return queuemsg.AutoLimit
	}
	return 0
}
