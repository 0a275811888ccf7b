// Package policy is the fourth stage of a decision. It says what the request would cost on each eligible backend.
//
// A policy does not choose, because only the backends' owner knows their load exactly. It writes an order such as "a for 8,000,
// b for 32,000". The owner adds each backend's load, and takes the least sum.
//
// The owner is the node that counts a backend's load for the whole cluster. A policy writes into an Offer, which has the eligible backends
// (set), the request (req) and what each backend holds of its prompt (match). addCandidate(i, cost) puts the eligible backend i into the
// order, and Order.ByRequests makes the load a number of requests in place of bytes of prompt.
package policy

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/bits"
	"slices"
	"strings"
	"sync/atomic"

	"kvca/router/fleet"
	"kvca/state"
	"kvca/state/cbr"
)

// Policy turns a match into an order. A policy belongs to one model; its
// methods may be called from any goroutine.
type Policy interface {
	// order writes the order: at least one candidate, all of them eligible. There
	// is at least one eligible backend.
	order(o *Offer)
	// UsesPrompt is whether the policy takes the prompt into account.
	UsesPrompt() bool
}

// cacheBlind is a policy that keeps no state and takes no account of what backends hold.
type cacheBlind func(o *Offer)

func (p cacheBlind) order(o *Offer) { p(o) }

func (cacheBlind) UsesPrompt() bool { return false }

// byName has the policies that operators can select.
var byName = map[string]func(*Config) Policy{
	"cost":          func(c *Config) Policy { return costPolicy{c.Cost} },
	"two-phase":     func(c *Config) Policy { return twoPhase{c.Guard} },
	"weighted":      func(c *Config) Policy { return weighted{c.Weights, c.Guard} },
	"round-robin":   func(*Config) Policy { return new(roundRobin) },
	"random":        func(*Config) Policy { return cacheBlind(random) },
	"least-request": func(*Config) Policy { return cacheBlind(leastRequest) },
	"p2c":           func(*Config) Policy { return cacheBlind(twoChoices) },
	"bounded-hash":  func(*Config) Policy { return cacheBlind(boundedHash) },
}

// PolicyNames are the names of all policies, sorted.
func PolicyNames() []string { return slices.Sorted(maps.Keys(byName)) }

// CheckPolicy says what is wrong with a policy's name, nil for nothing.
func CheckPolicy(name string) error {
	if _, ok := byName[name]; !ok {
		return fmt.Errorf("unknown policy %q: use one of %s", name, strings.Join(PolicyNames(), ", "))
	}
	return nil
}

// New returns the policy of a name that CheckPolicy accepts.
func New(name string, c *Config) Policy { return byName[name](c) }

// IsByCost reports whether p is the cost policy.
func IsByCost(p Policy) bool {
	_, byCost := p.(costPolicy)
	return byCost
}

// SeesTentative reports whether p counts the blocks of requests that are not answered yet.
func SeesTentative(p Policy) bool {
	_, isTwoPhase := p.(twoPhase)
	return !isTwoPhase && p.UsesPrompt()
}

// Table says which policy decides for which model. It is safe for concurrent use.
type Table struct {
	usual    string
	perModel map[string]string
	policies *fleet.ByModel[Policy]
}

// NewTable gives the usual policy to the models that perModel lacks. CheckPolicy must accept all names, and perModel must not change.
func NewTable(usual string, perModel map[string]string, c *Config) *Table {
	t := &Table{usual: usual, perModel: perModel}
	t.policies = fleet.NewByModel(func(model string) *Policy { return new(New(t.Name(model), c)) })
	return t
}

// Name returns the name of a model's policy.
func (t *Table) Name(model string) string { return cmp.Or(t.perModel[model], t.usual) }

// Policy returns a model's policy.
func (t *Table) Policy(model string) Policy { return *t.policies.Get(model) }

// leastRequest takes the backend with the fewest active requests.
func leastRequest(o *Offer) {
	o.Order.ByRequests = true
	o.addAllCandidates()
}

// twoChoices takes two backends at random and of these the one with fewer active
// requests (Mitzenmacher, The Power of Two Choices, 2001).
func twoChoices(o *Offer) {
	o.Order.ByRequests = true
	n := uint64(len(o.set.Backends))
	first := o.tables.Rand() % n
	o.addCandidate(int(first), 0)
	if n > 1 {
		o.addCandidate(int((first+1+o.tables.Rand()%(n-1))%n), 0)
	}
}

// random takes any backend.
func random(o *Offer) {
	o.addCandidate(int(o.tables.Rand()%uint64(len(o.set.Backends))), 0)
}

// roundRobin takes the backends in turn.
type roundRobin struct{ next atomic.Uint64 }

func (*roundRobin) UsesPrompt() bool { return false }

func (p *roundRobin) order(o *Offer) {
	o.addCandidate(int((p.next.Add(1)-1)%uint64(len(o.set.Backends))), 0)
}

// Of a prompt, bounded-hash looks at the first blocks only, about the first
// 2,000 bytes, and at no backend's load above a quarter more than the mean
// (KubeAI's constant; Mirrokni, Thorup, Zadimoghaddam 2016).
const (
	hashedBlocks = 4
	loadBound    = 1.25
)

// boundedHash sends equal beginnings to the same backend, by rendezvous hashing,
// until that one is too busy; then to the next in the prompt's own order.
func boundedHash(o *Offer) {
	if len(o.req.Chain) == 0 {
		leastRequest(o)
		return
	}
	key := o.req.Chain[min(hashedBlocks, len(o.req.Chain))-1]
	bound := o.requestBound()
	best, spare := -1, -1
	var bestRank, spareLoad uint64
	for i, b := range o.set.Backends {
		active := uint64(o.fleet.Active(b))
		if spare < 0 || active < spareLoad {
			spare, spareLoad = i, active
		}
		if rank := rendezvous(key, b.ID); active < bound && (best < 0 || rank > bestRank) {
			best, bestRank = i, rank
		}
	}
	if best < 0 {
		best = spare
	}
	o.addCandidate(best, 0)
}

// requestBound is the number of active requests at which a backend is full.
func (o *Offer) requestBound() uint64 {
	total := int64(1)
	for _, b := range o.set.Backends {
		total += o.fleet.Active(b)
	}
	return uint64(math.Ceil(loadBound * float64(total) / float64(len(o.set.Backends))))
}

// rendezvous ranks a backend for a key: FNV-1a over its id, mixed with the key
// by a full-width multiplication, as wyhash mixes.
func rendezvous(key uint64, id string) uint64 {
	h := uint64(14695981039346656037)
	for i := range len(id) {
		h = (h ^ uint64(id[i])) * 1099511628211
	}
	hi, lo := bits.Mul64(key^h, h^0x9e3779b97f4a7c15)
	return hi ^ lo
}

// twoPhase is the reference rule: a conversation's first request goes to the least-loaded backend, a follow-up to the least-loaded of those
// that hold the block before the divergence point, where the known part of the prompt ends. Where no eligible backend holds it, all may
// take it.
type twoPhase struct{ guard Guard }

func (twoPhase) UsesPrompt() bool { return true }

func (p twoPhase) order(o *Offer) {
	if o.match.Phase == cbr.FollowUp && !o.req.SkipsCache {
		p.addReplicas(o)
		if len(o.Order.Candidates) > 0 && !p.guard.trips(o) {
			return
		}
		o.clearCandidates()
	}
	o.addAllCandidates()
}

// addReplicas makes those candidates that hold the block before the divergence
// point; where the index knows the prompt, those that hold most of it.
func (p twoPhase) addReplicas(o *Offer) {
	// The index is the KV index, which follows the engines' own events. Without its answer, the block map that is learned from traffic
	// decides.
	known := len(o.match.IndexMatches) > 0
	for i, b := range o.set.Backends {
		switch {
		case known && o.match.Held[i] > 0 && o.match.Held[i] == o.match.Longest,
			!known && !o.req.LoadOnly && o.match.IsReplica(b.Number):
			o.addCandidate(i, 0)
		}
	}
}

// Weights are the weights of the weighted score. Each of its parts is a number
// between 0 and 1.
type Weights struct {
	// Cache is the weight of the share of the prompt that a backend holds from its
	// beginning on.
	Cache float64
	// Tier is the weight of how fast it can be read: 1 where all that is held lies on
	// the GPU, 0 where nothing is held.
	Tier float64
	// Load is the weight of its being idle: (1 - share of the cache in use) over 1
	// and the requests there.
	Load float64
	// MinBlocks is how many blocks must be held before the cache counts at all, in
	// blocks of the CBR. Too few, and a system prompt decides; too many, and short
	// conversations scatter.
	MinBlocks int
}

// DefaultWeights favour the cache.
func DefaultWeights() Weights { return Weights{Cache: 0.5, Tier: 0.3, Load: 0.2, MinBlocks: 1} }

// Validate returns all faults of w, or nil.
func (w Weights) Validate() error {
	var faults state.Faults
	names := []string{"cache", "tier", "load"}
	for i, value := range []float64{w.Cache, w.Tier, w.Load} {
		faults.Want(value >= 0 && !math.IsInf(value, 0), "weights: %s is %v: want a number of 0 or more", names[i], value)
	}
	faults.Want(w.MinBlocks >= 0, "min_blocks: %d: want 0 or more", w.MinBlocks)
	return errors.Join(faults...)
}

// weighted ranks by
//
//	cache_weight * share of the prompt held + tier_weight * tier + load_weight * load
//
// where load is (1 - KV use) / (1 + requests). The last part is no straight line, and
// owners decide by one: it enters the cost as it is now, and further requests count
// by its slope where it is steepest among the candidates, so that many requests at
// once still spread.
type weighted struct {
	w     Weights
	guard Guard
}

func (weighted) UsesPrompt() bool { return true }

func (p weighted) order(o *Offer) {
	least := int64(p.w.MinBlocks) * int64(o.tables.BlockSize)
	cached := o.match.Longest > 0 && o.match.Longest >= least && !p.tooBusy(o)
	o.Order.ByRequests, o.Order.LoadScale = true, 0
	for i := range o.set.Facts {
		score := 0.0
		if cached && o.match.Held[i] > 0 {
			score = p.w.Cache*min(float64(o.match.Held[i])/float64(max(o.req.Bytes, 1)), 1) + p.w.Tier*o.match.Tier(i)
		}
		idle, slope := o.idleScore(i)
		o.Order.LoadScale = max(o.Order.LoadScale, p.w.Load*slope)
		o.addCandidate(i, -score-p.w.Load*idle)
	}
	o.subtractCurrentLoad()
}

// idleScore is the load part of the score of the eligible backend i, and how much of it
// the next request takes. A slower backend's requests count for more.
func (o *Offer) idleScore(i int) (idle, slope float64) {
	f := &o.set.Facts[i]
	free := 1 - o.set.Backends[i].CacheUsage()
	requests := float64(o.tables.Loads.Load(f.Number).Active+f.Bypass) * f.Slowness
	idle = free / (1 + requests)
	return idle, idle - free/(1+requests+f.Slowness)
}

// subtractCurrentLoad removes the current load from the candidates' costs, because the
// owner adds it again when it chooses.
func (o *Offer) subtractCurrentLoad() {
	for i := range o.Order.Candidates {
		c := &o.Order.Candidates[i]
		load := float64(o.tables.Loads.Load(c.Backend).Active+c.Bypass) * c.Slowness
		c.Cost -= o.Order.LoadScale * load
	}
}

// tooBusy is whether the guard trips for those that hold the longest prefix.
func (p weighted) tooBusy(o *Offer) bool {
	defer o.clearCandidates()
	for i, held := range o.match.Held {
		if held == o.match.Longest {
			o.addCandidate(i, 0)
		}
	}
	return p.guard.trips(o)
}

// Guard lets load decide where the candidates that hold the prefix are too busy.
// The zero value never does. The cost policy needs none: its cost is continuous.
type Guard struct {
	// Absolute is by how many active requests' worth of load the least-loaded
	// candidate must exceed the least-loaded backend; 0 switches the guard off.
	Absolute float64
	// Relative is by what factor it must exceed it as well.
	Relative float64
}

// trips is whether the order's candidates are all too busy. There must be at least one.
func (g Guard) trips(o *Offer) bool {
	if g.Absolute <= 0 {
		return false
	}
	candidates, least := math.Inf(1), math.Inf(1)
	for _, c := range o.Order.Candidates {
		candidates = min(candidates, o.LoadOf(c.Backend, c.Bypass, c.Slowness))
	}
	for _, b := range o.set.Backends {
		least = min(least, o.LoadOf(b.Number, b.Bypass(), b.Slowness()))
	}
	return candidates-least > g.Absolute*o.cfg.ActiveBytes && candidates > g.Relative*least
}

// Validate returns all faults of g, or nil.
func (g Guard) Validate() error {
	var faults state.Faults
	faults.Want(g.Absolute >= 0, "guard: REQUESTS is %v: want a number of 0 or more, 0 for no guard", g.Absolute)
	faults.Want(g.Relative >= 0, "guard: FACTOR is %v: want a number of 0 or more, such as 1.1", g.Relative)
	return errors.Join(faults...)
}
