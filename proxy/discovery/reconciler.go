package discovery

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend"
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
	// recheckInterval is how often draining backends and due retries are checked.
	recheckInterval = time.Second

	defaultDrainTimeout = time.Minute
)

// Reconciler keeps a pool in step with what sources find.
type Reconciler struct {
	// DrainTimeout is how long a dropped backend may finish its requests before it is removed. Removal
	// does not cancel them; it only forgets their load and the cache. Set it before Run. Default 1
	// min.
	DrainTimeout time.Duration

	pool    Pool
	sources []Source
	log     *slog.Logger
	changed chan struct{}
	ready   atomic.Bool

	mu      sync.Mutex // guards book
	planner *planner

	warned map[conflict]bool // used only by Run
}

// NewReconciler returns a Reconciler for pool. Earlier sources win conflicts. log and reg may be nil.
func NewReconciler(pool Pool, sources []Source, log *slog.Logger, reg prometheus.Registerer) *Reconciler {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	k := &Reconciler{
		DrainTimeout: defaultDrainTimeout,
		pool:         pool, log: log, changed: make(chan struct{}, 1), planner: newPlanner(0, 0), warned: make(map[conflict]bool),
	}
	named := make(map[string]bool)
	for _, s := range sources {
		if named[s.String()] {
			log.Warn("a discovery source is given twice", "source", s.String())
			continue
		}
		named[s.String()] = true
		k.sources = append(k.sources, s)
	}
	k.planner = newPlanner(len(k.sources), defaultDrainTimeout)
	if reg != nil {
		reg.MustRegister(newCollector(k))
	}
	return k
}

// Ready reports whether each source has answered once, or Run has waited for that
// long enough.
func (k *Reconciler) Ready() bool { return k.ready.Load() }

// Run follows the sources until ctx ends and waits for them to stop. It leaves the backends in the
// pool.
func (k *Reconciler) Run(ctx context.Context) {
	k.mu.Lock()
	k.planner.drainTimeout = k.DrainTimeout
	k.mu.Unlock()
	k.ready.Store(len(k.sources) == 0)
	var work sync.WaitGroup
	defer work.Wait()
	for i, s := range k.sources {
		work.Go(func() { s.Run(ctx, func(list []backend.Config) { k.handleAnswer(i, list) }) })
	}
	readyTimeout := time.NewTimer(readyAfter)
	defer readyTimeout.Stop()
	recheck := time.NewTicker(recheckInterval)
	defer recheck.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-k.changed:
			k.reconcile()
		case <-recheck.C:
			if k.hasPendingWork() {
				k.reconcile()
			}
		case <-readyTimeout.C:
			k.ready.Store(true)
		}
	}
}

// handleAnswer is called by a source, on its own goroutine.
func (k *Reconciler) handleAnswer(source int, list []backend.Config) {
	k.mu.Lock()
	change, leaving := k.planner.setAnswer(source, list, time.Now()), 0
	if change == emptied {
		leaving = k.planner.countExclusive(source)
	}
	k.mu.Unlock()
	switch name := k.sources[source].String(); change {
	case emptied:
		k.log.Warn("discovery source has no backends any more: those that it had are drained unless it names some again in time", "source", name, "backends", leaving, "drained_in", emptyGrace)
	case refilled:
		k.log.Info("discovery source has backends again in time: none was drained for its being empty", "source", name, "backends", len(list))
	}
	select {
	case k.changed <- struct{}{}:
	default:
	}
}

func (k *Reconciler) hasPendingWork() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.planner.hasPendingWork()
}

// reconcile makes the pool agree with the sources. The pool is called without the
// lock, since removing a backend waits for its watcher.
func (k *Reconciler) reconcile() {
	pool := make(map[string]backend.Status)
	for _, s := range k.pool.Status() {
		pool[s.ID] = s
	}
	k.mu.Lock()
	steps, conflicts := k.planner.plan(time.Now(), pool)
	answered := k.planner.allAnswered()
	k.mu.Unlock()
	k.warnConflicts(conflicts)
	for _, s := range steps {
		err := k.applyStep(s)
		k.mu.Lock()
		k.planner.recordResult(s, err, time.Now())
		k.mu.Unlock()
		if err != nil && !errors.Is(err, backend.ErrUnknown) && !errors.Is(err, backend.ErrClosed) {
			k.log.Warn("discovery: the pool refuses", "step", s.action.String(), "backend", s.config.ID, "error", err)
		}
	}
	if answered {
		k.ready.Store(true)
	}
}

func (k *Reconciler) applyStep(s step) error {
	switch s.action {
	case actionAdd:
		return k.pool.Add(s.config)
	case actionChange:
		return k.pool.Change(s.config)
	case actionDrain:
		return k.pool.Drain(s.config.ID)
	case actionUndrain:
		return k.pool.Undrain(s.config.ID)
	default:
		return k.pool.Remove(s.config.ID)
	}
}

// warnConflicts logs each conflict once for as long as it lasts.
func (k *Reconciler) warnConflicts(conflicts []conflict) {
	now := make(map[conflict]bool, len(conflicts))
	for _, c := range conflicts {
		if now[c] = true; !k.warned[c] {
			k.log.Warn("discovery: a backend's id is taken, the first one counts", "backend", c.id, "source", k.sources[c.source].String(), "taken_by", c.holderName(k.sources))
		}
	}
	k.warned = now
}
