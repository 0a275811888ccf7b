package discovery

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/proxy/backend"
	"kvca/state"
	"kvca/state/ring"
)

// Pool is the part of the backend pool that the Reconciler uses.
type Pool interface {
	Add(c backend.Config) error
	// Change gives a running backend the settings that can change in place: see
	// backend.Config.Tunable.
	Change(c backend.Config) error
	Remove(id string) error
	Drain(id string) error
	Undrain(id string) error
	SetPodNotReady(id string, on bool) error
	Status() []backend.Status
}

// forgetter is a Pool that can remove a backend which was learned from a peer.
type forgetter interface {
	Forget(id string) error
}

var (
	_ Pool      = (*backend.Pool)(nil)
	_ forgetter = (*backend.Pool)(nil)
)

const (
	// readyAfter is how long readiness waits for sources that do not respond.
	readyAfter = 3 * time.Second
	// recheckInterval is how often drains, retries, models and the peers' lists are checked.
	recheckInterval = time.Second

	defaultDrainTimeout = time.Minute
)

// Reconciler keeps a pool in sync with what sources find.
type Reconciler struct {
	// DrainTimeout is how long a dropped backend may finish its requests before it is removed.
	// Removal does not cancel them; it only forgets their load and the cache. Set it before Run.
	// Default 1 min.
	DrainTimeout time.Duration
	// Peers lend their lists for unreachable sources, and share models and the ends of removals.
	// Set it before Run. Default: none.
	Peers Peers
	// OnModels gets the sources' models about once a second. A model is true if a source that knows
	// it has no backend with models, as when it is scaled to zero. backend.Pool.SetSourceModels
	// takes them. Set it before Run. Default: they are dropped.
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

// NewReconciler returns a Reconciler for pool. Earlier sources win conflicts. log and reg may be
// nil.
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

// Ready reports whether each source has responded once, or Run has waited for that long enough.
func (r *Reconciler) Ready() bool { return r.ready.Load() }

// Manages reports whether a source has added the backend with an ID. A nil Reconciler has added
// none.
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
// It also updates the sources' models, borrows a peer's list for a source that has been unreachable
// since the start, and lets a backend that an operator has removed come back if a source lists it
// again. The pool is called without r.mu, since removing a backend waits for its watcher.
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
			r.log.Warn("discovery: the backend pool rejected a change", "step", string(s.action), "backend", s.config.ID, "error", err)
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
	case actionForget:
		if pool, ok := r.pool.(forgetter); ok {
			return pool.Forget(s.config.ID)
		}
		return nil // adding it then fails, and says why
	case actionDrain:
		return r.pool.Drain(s.config.ID)
	case actionReadiness:
		return r.pool.SetPodNotReady(s.config.ID, s.config.PodNotReady)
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

// measuredSource is a source with metrics, as all from Parse are.
type measuredSource interface {
	health() (failures uint64, success time.Time)
	currentProblem() *problem
}

// sourceMetrics are one source's values at a scrape. NaN leaves a series out.
type sourceMetrics struct {
	spec                            string
	backends, failures, lastSuccess float64
}

// newCollector reads the Reconciler at each scrape. Its label values come from the configuration.
func newCollector(r *Reconciler) prometheus.Collector {
	t := collect.Rows(r.sourceMetrics, func(s sourceMetrics) []string { return []string{s.spec} }, "source")
	t.Gauge("kvca_discovery_backends", "Backends that the discovery source lists, including draining ones.", func(s sourceMetrics) float64 { return s.backends })
	t.Counter("kvca_discovery_errors_total", "Failed lookups and invalid responses of the discovery source.", func(s sourceMetrics) float64 { return s.failures })
	t.Gauge("kvca_discovery_last_success_seconds", "Unix time of the discovery source's last successful response; 0 for never.", func(s sourceMetrics) float64 { return s.lastSuccess })
	return t
}

func (r *Reconciler) sourceMetrics() (rows []sourceMetrics) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, s := range r.sources {
		row := sourceMetrics{s.String(), float64(len(r.planner.answers[i].list)), math.NaN(), math.NaN()}
		if measured, ok := s.(measuredSource); ok {
			failures, at := measured.health()
			row.failures, row.lastSuccess = float64(failures), float64(max(at.UnixMilli(), 0))/1e3
		}
		rows = append(rows, row)
	}
	return rows
}

// maxRetiredModels bounds the names of departed backends' models that a source keeps. The oldest go
// first.
const maxRetiredModels = 1024

// sourceModels remembers a source's models, so that they stay known while it has no backend for
// them. An adapter that a running engine unloads is forgotten.
type sourceModels struct {
	configured []string            // by the spec's models key
	byBackend  map[string][]string // what each backend serves
	retired    []string            // of departed backends, oldest first
	// names has all of the above, or else the peers' names, sorted. It is replaced and never
	// modified.
	names []string
}

func newSourceModels(s Source) sourceModels {
	if templated, ok := s.(templateSource); ok {
		return sourceModels{configured: templated.template().config.Models}
	}
	return sourceModels{}
}

// update records the models of the source's current backends, by ID.
func (m *sourceModels) update(byBackend map[string][]string) {
	for id, names := range m.byBackend {
		if byBackend[id] == nil {
			m.retire(names)
		}
	}
	m.byBackend = byBackend
	all := make(map[string]bool)
	for _, names := range slices.AppendSeq([][]string{m.configured, m.retired}, maps.Values(byBackend)) {
		for _, name := range names {
			all[name] = true
		}
	}
	m.names = slices.Sorted(maps.Keys(all))
}

func (m *sourceModels) retire(names []string) {
	for _, name := range names[:min(len(names), maxRetiredModels)] {
		if !slices.Contains(m.retired, name) {
			m.retired = append(m.retired, name)
		}
	}
	m.retired = m.retired[max(len(m.retired)-maxRetiredModels, 0):]
}

// updateModels brings each source's models up to date, and returns the argument for OnModels. A
// source takes the names that peers remember only while it has none of its own: otherwise no
// rolling restart would forget a model. r.mu is held.
func (r *Reconciler) updateModels(pool map[string]backend.Status) map[string]bool {
	served := make([]map[string][]string, len(r.sources))
	for i := range served {
		served[i] = make(map[string][]string)
	}
	for id, b := range r.planner.managed {
		if names := pool[id].Models; len(names) > 0 {
			served[b.source][id] = names
		}
	}
	scaledToZero := make(map[string]bool)
	for i := range r.models {
		m := &r.models[i]
		inherited := m.names
		m.update(served[i])
		if len(m.names) == 0 {
			m.names = r.inheritModels(i, inherited)
		}
		for _, name := range m.names {
			scaledToZero[name] = scaledToZero[name] || len(served[i]) == 0
		}
	}
	return scaledToZero
}

// inheritModels adds to names the models that peers remember for a source. The result is sorted.
func (r *Reconciler) inheritModels(source int, names []string) []string {
	names = slices.Clone(names)
	for _, peer := range r.Peers.PeerSources(SourceKey(r.sources[source].String())) {
		names = append(names, peer.Models...)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	return names[:min(len(names), maxRetiredModels)]
}

// SourceKey identifies a source among nodes; see state.SourceSummary.
func SourceKey(spec string) uint64 {
	position, _, _ := strings.Cut(spec, "?")
	return ring.Key(position)
}

// Status describes the sources, in the configured order. A nil Reconciler has none.
func (r *Reconciler) Status() []state.SourceStatus {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	list := make([]state.SourceStatus, len(r.sources))
	for i := range list {
		list[i] = r.statusOf(i)
	}
	return list
}

// Listed returns the backends that the files list. A nil Reconciler has none.
func (r *Reconciler) Listed() (list []backend.Config) {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, source := range r.sources {
		if strings.HasPrefix(source.String(), "file:") {
			list = append(list, r.planner.answers[i].list...)
		}
	}
	return list
}

// statusOf describes one source. r.mu is held.
func (r *Reconciler) statusOf(source int) state.SourceStatus {
	a := &r.planner.answers[source]
	s := state.SourceStatus{
		Source: r.sources[source].String(), State: state.SourceStarting,
		Backends: len(a.list), BorrowedFrom: a.lender, Models: r.models[source].names,
	}
	if a.answered {
		s.State = state.SourceOK
	}
	measured, ok := r.sources[source].(measuredSource)
	if !ok {
		return s
	}
	_, s.LastAnswer = measured.health()
	if p := measured.currentProblem(); p != nil {
		s.State = p.state
		s.Error = p.text
	}
	return s
}

// logCounts logs each source whose count has changed, and warns when none has a backend.
func (r *Reconciler) logCounts() {
	total := 0
	var states []string
	for _, s := range r.Status() {
		total += s.Backends
		states = append(states, s.Source+" ("+string(s.State)+")")
		last, logged := r.loggedCounts[s.Source]
		if !s.LastAnswer.IsZero() && (!logged || last != s.Backends) {
			r.loggedCounts[s.Source] = s.Backends
			r.log.Info("discovery source responded", "source", s.Source, "backends", s.Backends, "last_answer", s.LastAnswer)
		}
	}
	empty := total == 0 && r.Ready()
	if empty && !r.warnedEmpty {
		r.log.Warn("no discovery source lists a backend: unless the engines are scaled to zero, check the sources with kvca status", "sources", strings.Join(states, ", "))
	}
	r.warnedEmpty = empty
}
