package discovery

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend"
	"kvca/state"
)

// Pool is the part of the backend pool that the Reconciler uses.
type Pool interface {
	Add(c backend.Config) error
	// Change gives a backend another weight, cache size, zone and list of models.
	Change(c backend.Config) error
	Remove(id string) error
	Drain(id string) error
	Undrain(id string) error
	Status() []backend.Status
}

var _ Pool = (*backend.Pool)(nil)

const (
	// readyAfter is how long readiness waits for sources that do not answer.
	readyAfter = 3 * time.Second
	// recheckInterval is how often drains, retries, models and the peers' lists are checked.
	recheckInterval = time.Second

	defaultDrainTimeout = time.Minute
)

// Reconciler keeps a pool in step with what sources find.
type Reconciler struct {
	// DrainTimeout is how long a dropped backend may finish its requests before it is removed. Removal
	// does not cancel them; it only forgets their load and the cache. Set it before Run. Default 1
	// min.
	DrainTimeout time.Duration
	// Peers lend their lists for unreachable sources, and share models and the ends of removals. Set
	// it before Run. Default: none.
	Peers Peers
	// OnModels gets the sources' models about once a second, as backend.Pool.SetSourceModels takes
	// them. Set it before Run. Default: they are dropped.
	OnModels func(models map[string]bool)

	pool    Pool
	sources []Source
	log     *slog.Logger
	changed chan struct{}
	ready   atomic.Bool

	mu      sync.Mutex // guards planner and models
	planner *planner
	models  []sourceModels // by source

	reconciling  sync.Mutex // held throughout Reconcile, before mu; guards what follows
	warned       map[conflict]bool
	loggedCounts map[string]int // by spec
	warnedEmpty  bool
}

// NewReconciler returns a Reconciler for pool. Earlier sources win conflicts. log and reg may be nil.
func NewReconciler(pool Pool, sources []Source, log *slog.Logger, reg prometheus.Registerer) *Reconciler {
	log = cmp.Or(log, slog.New(slog.DiscardHandler))
	r := &Reconciler{
		DrainTimeout: defaultDrainTimeout, Peers: noPeers{}, OnModels: func(map[string]bool) {},
		pool: pool, log: log, changed: make(chan struct{}, 1), warned: make(map[conflict]bool), loggedCounts: make(map[string]int),
	}
	named := make(map[string]bool)
	for _, s := range sources {
		if named[s.String()] {
			log.Warn("a discovery source is given twice", "source", s.String())
			continue
		}
		named[s.String()] = true
		r.sources = append(r.sources, s)
		r.models = append(r.models, newSourceModels(s))
	}
	r.planner = newPlanner(len(r.sources), defaultDrainTimeout)
	if reg != nil {
		reg.MustRegister(newCollector(r))
	}
	return r
}

// Ready reports whether each source has answered once, or Run has waited for that
// long enough.
func (r *Reconciler) Ready() bool { return r.ready.Load() }

// Manages reports whether a source has added the backend with an ID. A nil Reconciler has added none.
func (r *Reconciler) Manages(id string) bool {
	if r == nil {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.planner.managed[id] != nil
}

// Run follows the sources until ctx ends and waits for them to stop. It leaves the backends in the
// pool.
func (r *Reconciler) Run(ctx context.Context) {
	r.mu.Lock()
	r.planner.drainTimeout = r.DrainTimeout
	r.mu.Unlock()
	r.ready.Store(len(r.sources) == 0)
	var work sync.WaitGroup
	defer work.Wait()
	for i, s := range r.sources {
		work.Go(func() { s.Run(ctx, func(list []backend.Config) { r.handleAnswer(i, list) }) })
	}
	readyTimeout, recheck := time.After(readyAfter), time.Tick(recheckInterval)
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.changed:
			r.Reconcile()
		case <-recheck:
			r.Reconcile()
		case <-readyTimeout:
			r.ready.Store(true)
		}
	}
}

// handleAnswer is called by a source, on its own goroutine.
func (r *Reconciler) handleAnswer(source int, list []backend.Config) {
	r.mu.Lock()
	change, leaving := r.planner.setAnswer(source, list, time.Now()), 0
	if change == emptied {
		leaving = r.planner.countExclusive(source)
	}
	r.mu.Unlock()
	switch name := r.sources[source].String(); change {
	case emptied:
		r.log.Warn("discovery source is empty; its backends will be drained unless it recovers", "source", name, "backends", leaving, "drained_in", emptyGrace)
	case refilled:
		r.log.Info("discovery source recovered; no backends drained", "source", name, "backends", len(list))
	}
	state.Wake(r.changed)
}

// Reconcile makes the pool agree with the sources and the peers at once; Run does so every second.
// The pool is called without r.mu, since removing a backend waits for its watcher.
func (r *Reconciler) Reconcile() {
	r.reconciling.Lock()
	defer r.reconciling.Unlock()
	pool := make(map[string]backend.Status)
	for _, s := range r.pool.Status() {
		pool[s.ID] = s
	}
	r.mu.Lock()
	models := r.updateModels(pool)
	r.borrowBackends()
	r.endRemovals(pool)
	steps, conflicts := r.planner.plan(time.Now(), pool)
	answered := r.planner.allAnswered()
	r.mu.Unlock()
	r.OnModels(models) // before a model's last backend is removed
	r.warnConflicts(conflicts)
	for _, s := range steps {
		err := r.applyStep(s)
		r.mu.Lock()
		r.planner.recordResult(s, err, time.Now())
		r.mu.Unlock()
		if err != nil && !errors.Is(err, backend.ErrUnknown) && !errors.Is(err, backend.ErrClosed) {
			r.log.Warn("discovery: the backend pool refused a change", "step", string(s.action), "backend", s.config.ID, "error", err)
		}
	}
	r.mu.Lock()
	r.publishSources()
	r.mu.Unlock()
	if answered {
		r.ready.Store(true)
	}
	r.logCounts()
}

func (r *Reconciler) applyStep(s step) error {
	switch s.action {
	case actionAdd:
		return r.pool.Add(s.config)
	case actionChange:
		return r.pool.Change(s.config)
	case actionDrain:
		return r.pool.Drain(s.config.ID)
	case actionUndrain:
		return r.pool.Undrain(s.config.ID)
	default:
		return r.pool.Remove(s.config.ID)
	}
}

// warnConflicts logs each conflict once for as long as it lasts.
func (r *Reconciler) warnConflicts(conflicts []conflict) {
	now := make(map[conflict]bool, len(conflicts))
	for _, c := range conflicts {
		if now[c] = true; !r.warned[c] {
			r.log.Warn("discovery: duplicate backend id; keeping the first", "backend", c.id, "source", r.sources[c.source].String(), "taken_by", c.holderName(r.sources))
		}
	}
	r.warned = now
}
