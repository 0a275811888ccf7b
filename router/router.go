package router

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/router/internal/holding"
	"kvca/state"
	"kvca/state/chain"
	"kvca/state/ledger"
	"kvca/state/session"
)

// ErrNoBackend means that no backend of the model may be tried: none is
// configured, all drain, or each was tried already.
var ErrNoBackend = errors.New("no backend is left to try")

// Config configures a Router. Start from DefaultConfig.
type Config struct {
	// BlockSize is the size of a block in bytes of CBR, a multiple of 8. All
	// nodes of a cluster use the same. Small blocks match more exactly and cost
	// more memory: 44 bytes a block and backend.
	BlockSize int
	// Policy names the policy of models that Policies does not name.
	Policy string
	// Policies names a policy per model.
	Policies map[string]string
	// ActiveBytes is what an active request weighs in the load, in bytes of CBR. The cost
	// policy adds what the request's steps cost (CostConfig.Interference).
	// Heavier scatters short conversations over the fleet, lighter lets many
	// small requests pile up on one backend. Default 512.
	ActiveBytes float64
	// ExpectAbove is how many novel blocks a request must have for its chain to
	// count as its backend's before it is answered, where some of it is known.
	// Fewer are computed before another request could share them, and to expect
	// them means to book the whole chain before them. Default 2.
	ExpectAbove int
	// MirrorShare is how much of an engine's cache the block map mirrors, as a share of its
	// size. Less, and blocks that are still there are taken for evicted; more, and
	// evicted ones for there. Default 0.95.
	MirrorShare float64
	// Cost, Weights and Guard are the constants of single policies.
	Cost    CostConfig
	Weights Weights
	Guard   Guard
	// Split prices requests that are split between two engines.
	Split SplitConfig
	// Tiers is what a block counts for that lies in a slower tier of its engine.
	Tiers TierWeights
	// Sessions remembers where sessions were served; nil for a table of the router's own.
	Sessions Sessions
	// Places knows which sessions take room in the caches; nil for a table of the router's own. Only
	// AskPlace fills it.
	Places Places
	// Ranks remembers which data-parallel ranks have computed a prompt; nil for a table of the router's own.
	Ranks Ranks
	// OnCacheLearned is called when an answer has corrected the size of a backend's cache, in
	// tokens, so that peers can be told; nil for no call. It must not wait.
	OnCacheLearned func(s state.Slot, tokens int64)
	// Now is the monotonic time since the node's epoch.
	Now func() time.Duration
	// Rand gives random numbers: ids and ties. Tests seed it.
	Rand func() uint64
	// Registerer takes the metrics; nil for none.
	Registerer prometheus.Registerer
}

// DefaultConfig is what `kvca serve` starts from.
func DefaultConfig() Config {
	epoch := time.Now()
	return Config{
		BlockSize:   512,
		Policy:      "cost",
		ActiveBytes: 512,
		ExpectAbove: 2,
		MirrorShare: 0.95,
		Cost:        DefaultCost(),
		Weights:     DefaultWeights(),
		Split:       DefaultSplit(),
		Tiers:       DefaultTierWeights(),
		Now:         func() time.Duration { return time.Since(epoch) },
		Rand:        rand.Uint64,
	}
}

// Validate returns all faults at once.
func (c *Config) Validate() error {
	var faults state.Faults
	faults.Wrap("block_size", chain.CheckBlockSize(c.BlockSize))
	faults.Wrap("policy", CheckPolicy(c.Policy))
	for model, name := range c.Policies {
		faults.Wrap("policy of model "+model, CheckPolicy(name))
	}
	if c.ActiveBytes < 0 {
		faults.Add("active bytes %v must not be negative", c.ActiveBytes)
	}
	faults = append(faults, c.Cost.validate(), c.Weights.validate(), c.Guard.validate(), c.Tiers.validate(), c.Split.validate())
	faults.Want(c.MirrorShare > 0, "mirror share %v: want more than 0", c.MirrorShare)
	return errors.Join(faults...)
}

// Router decides where requests go. See the package's documentation.
type Router struct {
	cfg         Config
	loads       Loads
	locations   Locations
	announcer   Announcer          // the same as locations, nil without a cluster
	coordinator Coordinator        // the same as loads, nil without a cluster
	batches     Batches            // the same as loads, or else noBatches
	memory      ledger.MemoryBooks // the same as loads, or nil
	placements  placements
	prefills    unseenPrefills
	histories   histories
	registry    registry
	maxActive   atomic.Int64
	policyNames atomic.Pointer[policyNames]
	models      *models
	metrics     *metrics
	selections  sync.Pool
	recent      recentPrompts

	// placing makes one step of reading the caches and taking a place. caches is its scratch.
	placing sync.Mutex
	caches  holding.Fleet
}

// New makes a router that books on loads and learns into locations.
func New(cfg Config, loads Loads, locations Locations) (*Router, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("configure router: %w", err)
	}
	if cfg.Sessions == nil {
		cfg.Sessions = new(session.Table)
	}
	if cfg.Places == nil {
		cfg.Places = new(session.Places)
	}
	if cfg.Ranks == nil {
		cfg.Ranks = new(session.Ranks)
	}
	r := &Router{cfg: cfg, loads: loads, locations: locations, metrics: newMetrics(cfg.Registerer)}
	r.announcer, _ = locations.(Announcer)
	r.coordinator, _ = loads.(Coordinator)
	r.memory, _ = loads.(ledger.MemoryBooks)
	if shared, ok := loads.(interface{ OnDrop(func(state.Slot, int64)) }); ok {
		shared.OnDrop(r.countOrphans)
	}
	r.batches = batchesOf(loads)
	r.selections.New = func() any { return new(selection) }
	r.policyNames.Store(&policyNames{cfg.Policy, cfg.Policies})
	r.models = newModels(func(name string) policy { return policies[r.PolicyOf(name)](&r.cfg) })
	return r, nil
}

// policyNames is which policy decides for which model.
type policyNames struct {
	policy   string
	perModel map[string]string
}

// PolicyOf is the name of the policy that decides for a model.
func (r *Router) PolicyOf(model string) string {
	c := r.policyNames.Load()
	return cmp.Or(c.perModel[model], c.policy)
}

// SetPolicies puts other policies in force for the decisions that come, or changes
// nothing and says why. perModel is not to be changed afterwards.
func (r *Router) SetPolicies(policy string, perModel map[string]string) error {
	next := r.cfg
	next.Policy, next.Policies = policy, perModel
	if err := next.Validate(); err != nil {
		return fmt.Errorf("set policies: %w", err)
	}
	r.policyNames.Store(&policyNames{policy, perModel})
	r.models.renewPolicies()
	return nil
}

// BlockSize is the size of a block in bytes of CBR.
func (r *Router) BlockSize() int { return r.cfg.BlockSize }

func (r *Router) now() time.Duration { return r.cfg.Now() }

// Route chooses one of members, the backends of the request's model, and books
// the request on it. The ticket must be closed, whatever becomes of the request.
// The errors are ErrNoBackend, and a *FullError for a request that NeedsSlot.
func (r *Router) Route(ctx context.Context, req *Request, members []*Backend) (*Ticket, error) {
	copies := copyState{began: r.now()}
	r.releaseUnseenPrefills(copies.began)
	req, wait := r.grantAlone(req, members)
	if wait != nil {
		return nil, wait
	}
	for {
		copies.decisions++
		t, err := r.decide(ctx, req, members, &copies)
		switch err {
		case nil:
			r.metrics.countDecision(&t.Decision, r.now()-copies.began)
			return t, nil
		case errCopyPlaced:
		case errSplitRefused:
			alone := *req
			alone.MaySplit = false
			req = &alone
			copies.decisions = maxDecisions // it would wait for its own claim
		default:
			return nil, err
		}
	}
}

// The reasons to decide again. Nothing is booked then.
var (
	errCopyPlaced   = errors.New("another request has just placed the same prefix")
	errSplitRefused = errors.New("the prefill engines have become too busy")
)

// decide is one attempt of Route.
func (r *Router) decide(ctx context.Context, req *Request, members []*Backend, copies *copyState) (*Ticket, error) {
	seen := r.placements.count.Load()
	q := r.newSelection(req, members)
	defer q.release()
	copies.raiseFan(q)
	m := r.models.get(req.Model)
	m.findFastest(members, q.now)
	if !q.writeOrder(m.currentPolicy()) {
		return nil, ErrNoBackend
	}
	if !q.limitOrder() {
		return nil, new(FullError)
	}
	if !q.mayClaim(m.currentPolicy(), copies) {
		return q.issueTickets(ctx, m, q.reserve(ctx))
	}
	grant, booked := q.reserveAmongCopies(ctx, copies)
	if !booked {
		return nil, errCopyPlaced
	}
	return q.issueOnce(ctx, m, grant, seen)
}

// issueTickets turns a grant into the request's ticket, with a prefill leg if it is to be split.
func (q *selection) issueTickets(ctx context.Context, m *model, grant ledger.Grant) (*Ticket, error) {
	if grant.Full {
		return nil, new(FullError)
	}
	s := q.splitOf(grant)
	if s.group == nil {
		return q.newTicket(m, grant), nil
	}
	prefill := s.reserve(ctx, m)
	if prefill == nil {
		q.router.loads.Release(q.order.ID)
		if math.IsInf(s.maxScore, 1) { // it must be split
			return nil, new(FullError)
		}
		return nil, errSplitRefused
	}
	t := q.newTicket(m, grant)
	t.Prefill, t.Decision.Prefill = prefill, prefill.Backend.ID
	t.timing.prefill, t.predicted = 0, unpredicted
	t.timing.steps = t.timing.steps && !t.timing.beginsLate // that time includes the other leg
	return t, nil
}

// Explain answers what Route would decide now, with every candidate, and books
// and learns nothing.
func (r *Router) Explain(req *Request, members []*Backend) (Decision, error) {
	req, wait := r.grantAlone(req, members)
	q := r.newSelection(req, members)
	defer q.release()
	q.explains = true
	m := r.models.get(req.Model)
	if !q.writeOrder(m.currentPolicy()) {
		return Decision{}, ErrNoBackend
	}
	if wait == nil && q.withFreeSlot > 0 {
		q.limitOrder()
	}
	grant := r.loads.Peek(&q.order)
	d := q.decision(grant, int(q.order.Candidates[grant.Index].Ref))
	d.Prefill = q.splitOf(grant).expectedPrefill()
	d.Candidates = q.candidates(members, d.Backend)
	return d, nil
}

// CachedShare returns the largest share of the prompt that one of members is known to
// hold, 0 to 1. It books and learns nothing.
func (r *Router) CachedShare(req *Request, members []*Backend) float64 {
	q := r.newSelection(req, members)
	defer q.release()
	return float64(q.longest) / float64(max(req.Bytes, 1))
}

// Run vacuums expired locations, and follows the engines without metrics, until ctx ends.
func (r *Router) Run(ctx context.Context) {
	tick := time.NewTicker(vacuumInterval)
	defer tick.Stop()
	late := time.NewTicker(lateInterval)
	defer late.Stop()
	counts := 0
	for {
		select {
		case <-ctx.Done():
			return
		case <-late.C:
			counts++
			r.learnFromAnswers(counts%countsPerReading == 0)
		case <-tick.C:
			r.releaseUnseenPrefills(r.now())
			r.vacuum(ctx)
			tick.Reset(r.untilNextVacuum())
		}
	}
}

// How often the vacuum looks, and how many locations it takes in one hold of
// the block map's lock: a few hundred microseconds at the worst.
const (
	vacuumInterval = 250 * time.Millisecond
	vacuumStep     = 512
)

// untilNextVacuum is short while a peer's queue may wait for the end of this node's unseen prefills.
func (r *Router) untilNextVacuum() time.Duration {
	if r.isAuto() && r.hasPeers() {
		return vacuumInterval / 10
	}
	return vacuumInterval
}

func (r *Router) vacuum(ctx context.Context) {
	for more := true; more && ctx.Err() == nil; {
		_, more = r.locations.RemoveExpired(r.now(), vacuumStep)
	}
}
