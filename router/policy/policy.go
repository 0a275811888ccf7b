// Package policy is the fourth stage of a routing decision. It has the routing policies, which assign a cost to the
// request on each eligible backend.
//
// A policy does not make the final choice, because only the owner knows the exact loads. The owner is the node that
// counts a backend's load for the whole cluster. The policy writes an order, which is a list of candidates with their
// costs, such as "a for 8,000, b for 32,000". The owner adds each candidate's current load, and reserves the candidate
// with the lowest sum.
//
// A policy writes its order into an Offer, which has the eligible backends (set), the request (req) and each backend's
// cached prefix (match). addCandidate(i, cost) adds the eligible backend with the index i to the order. Load is
// measured in bytes of prompt, or in requests if Order.ByRequests is set.
//
// Lengths are in bytes of CBR, the canonical byte representation of a prompt. The prefix that a backend has cached is
// held, and the rest of the prompt is novel. A backend's slowness is the inverse of its relative speed. Its mirror is
// the gateway's estimate of its cache, and it is slotted if it caches one prompt per slot, as llama.cpp does. Its
// residents are the other sessions whose last turn ran there. Packages router and cost explain the other terms.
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

// Policy turns the cache matches of a request into an order. Each model has its own Policy. The methods are safe for
// concurrent use.
type Policy interface {
	// order adds at least one eligible backend to the offer's order. The offer has at least one eligible backend.
	order(o *Offer)
	// UsesPrompt reports whether the policy takes cached prefixes into account.
	UsesPrompt() bool
}

// cacheBlind is a stateless policy that ignores what the backends have cached.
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

// PolicyNames returns the names of all policies, sorted.
func PolicyNames() []string { return slices.Sorted(maps.Keys(byName)) }

// CheckPolicy returns an error if there is no policy with this name.
func CheckPolicy(name string) error {
	if _, ok := byName[name]; !ok {
		return fmt.Errorf("unknown policy %q: use one of %s", name, strings.Join(PolicyNames(), ", "))
	}
	return nil
}

// New returns a new policy. CheckPolicy must accept the name.
func New(name string, c *Config) Policy { return byName[name](c) }

// IsByCost reports whether p is the cost policy.
func IsByCost(p Policy) bool {
	_, byCost := p.(costPolicy)
	return byCost
}

// SeesTentative reports whether p counts tentative blocks as cached. These are the blocks of requests that have been
// routed, but whose response has not begun.
func SeesTentative(p Policy) bool {
	_, isTwoPhase := p.(twoPhase)
	return !isTwoPhase && p.UsesPrompt()
}

// Table maps each model to its policy. It is safe for concurrent use.
type Table struct {
	usual    string
	perModel map[string]string
	policies *fleet.ByModel[Policy]
}

// NewTable returns a table in which the models that are not in perModel use the policy usual. CheckPolicy must accept
// all names, and perModel must not be modified afterwards.
func NewTable(usual string, perModel map[string]string, c *Config) *Table {
	t := &Table{usual: usual, perModel: perModel}
	t.policies = fleet.NewByModel(func(model string) *Policy { return new(New(t.Name(model), c)) })
	return t
}

// Name returns the name of a model's policy.
func (t *Table) Name(model string) string { return cmp.Or(t.perModel[model], t.usual) }

// Policy returns a model's policy.
func (t *Table) Policy(model string) Policy { return *t.policies.Get(model) }

// leastRequest chooses the backend with the fewest active requests.
func leastRequest(o *Offer) {
	o.Order.ByRequests = true
	o.addAllCandidates()
}

// twoChoices picks two backends at random, and chooses the one with fewer active requests (Mitzenmacher, The Power of
// Two Choices, 2001).
func twoChoices(o *Offer) {
	o.Order.ByRequests = true
	n := uint64(len(o.set.Backends))
	first := o.tables.Rand() % n
	o.addCandidate(int(first), 0)
	if n > 1 {
		o.addCandidate(int((first+1+o.tables.Rand()%(n-1))%n), 0)
	}
}

// random chooses a backend uniformly at random.
func random(o *Offer) {
	o.addCandidate(int(o.tables.Rand()%uint64(len(o.set.Backends))), 0)
}

// roundRobin cycles through the backends.
type roundRobin struct{ next atomic.Uint64 }

func (*roundRobin) UsesPrompt() bool { return false }

func (p *roundRobin) order(o *Offer) {
	o.addCandidate(int((p.next.Add(1)-1)%uint64(len(o.set.Backends))), 0)
}

// The policy bounded-hash hashes only the first hashedBlocks blocks of a prompt, which are about 2,000 bytes. It limits
// a backend's active requests to loadBound times the mean, which is KubeAI's constant (Mirrokni, Thorup and
// Zadimoghaddam, Consistent Hashing with Bounded Loads, 2016).
const (
	hashedBlocks = 4
	loadBound    = 1.25
)

// boundedHash sends prompts with the same prefix to the same backend, by rendezvous hashing
// (https://en.wikipedia.org/wiki/Rendezvous_hashing). If that backend has reached the load bound, the request goes to
// the next backend in the ranking for that prefix.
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

// requestBound returns the number of active requests at which boundedHash skips a backend.
func (o *Offer) requestBound() uint64 {
	total := int64(1)
	for _, b := range o.set.Backends {
		total += o.fleet.Active(b)
	}
	return uint64(math.Ceil(loadBound * float64(total) / float64(len(o.set.Backends))))
}

// rendezvous returns the rank of a backend for a key. It hashes the backend's ID with FNV-1a, and mixes in the key with
// a 128-bit multiplication, as wyhash does.
func rendezvous(key uint64, id string) uint64 {
	h := uint64(14695981039346656037)
	for i := range len(id) {
		h = (h ^ uint64(id[i])) * 1099511628211
	}
	hi, lo := bits.Mul64(key^h, h^0x9e3779b97f4a7c15)
	return hi ^ lo
}

// twoPhase is the reference policy. A conversation's first request goes to the least loaded backend. A follow-up goes
// to the least loaded replica, which is a backend that has the last block before the divergence point, where the known
// part of the prompt ends. If no eligible backend is a replica, or if the guard trips, all backends are candidates.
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

// addReplicas adds the backends that have the last block before the divergence point. If the KV index has a result for
// the prompt, it adds the backends with the longest cached prefix instead.
func (p twoPhase) addReplicas(o *Offer) {
	// The KV index is built from the engines' own cache events, so it takes precedence over the block map, which is
	// inferred from traffic.
	known := len(o.match.IndexMatches) > 0
	for i, b := range o.set.Backends {
		switch {
		case known && o.match.Held[i] > 0 && o.match.Held[i] == o.match.Longest,
			!known && !o.req.LoadOnly && o.match.IsReplica(b.Number):
			o.addCandidate(i, 0)
		}
	}
}

// Weights configures the policy weighted. Each part of that policy's score lies between 0 and 1.
type Weights struct {
	// Cache is the weight of the fraction of the prompt that a backend has cached as a prefix.
	Cache float64
	// Tier is the weight of how fast the cached prefix can be read. That part is 1 if the whole prefix is in GPU
	// memory, lower if it is offloaded, and 0 if nothing is cached.
	Tier float64
	// Load is the weight of the backend's idleness, which is (1 - KV cache utilization) / (1 + active requests).
	Load float64
	// MinBlocks is the number of CBR blocks that some backend must have cached for the cache to count at all. If it is
	// too low, a system prompt decides the routing. If it is too high, short conversations scatter over the backends.
	MinBlocks int
}

// DefaultWeights returns the default weights, which favor the cache.
func DefaultWeights() Weights { return Weights{Cache: 0.5, Tier: 0.3, Load: 0.2, MinBlocks: 1} }

// Validate returns an error that lists all invalid fields of w, or nil.
func (w Weights) Validate() error {
	var faults state.Faults
	names := []string{"cache", "tier", "load"}
	for i, value := range []float64{w.Cache, w.Tier, w.Load} {
		faults.Want(value >= 0 && !math.IsInf(value, 0), "weights: %s is %v: want a number of 0 or more", names[i], value)
	}
	faults.Want(w.MinBlocks >= 0, "min_blocks: %d: want 0 or more", w.MinBlocks)
	return errors.Join(faults...)
}

// weighted chooses the backend with the highest score:
//
//	cache_weight * cached fraction of the prompt + tier_weight * tier + load_weight * load
//
// where load is (1 - KV cache utilization) / (1 + requests). That term is not linear in the number of requests, but the
// owner can only add a linear load. The policy therefore puts the term's current value into the cost, and charges
// further requests at the steepest slope among the candidates. A burst of requests then still spreads over the
// backends.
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

// idleScore returns the load term of the score of the eligible backend i, and by how much one more request would lower
// it. Requests on a slower backend count for more.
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

// tooBusy reports whether the guard trips for the backends with the longest cached prefix.
func (p weighted) tooBusy(o *Offer) bool {
	defer o.clearCandidates()
	for i, held := range o.match.Held {
		if held == o.match.Longest {
			o.addCandidate(i, 0)
		}
	}
	return p.guard.trips(o)
}

// Guard makes a policy route by load alone when all backends with the cached prefix are too busy. The zero value never
// trips. The cost policy needs no guard, because it trades cache hits against load continuously.
type Guard struct {
	// Absolute is the load difference, in active requests, above which the guard trips. It compares the least loaded
	// backend that has the prefix with the least loaded of all eligible backends. 0 disables the guard.
	Absolute float64
	// Relative is the factor that the ratio of these two loads must also exceed.
	Relative float64
}

// trips reports whether all candidates of the order are too busy. The order must have at least one candidate.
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

// Validate returns an error that lists all invalid fields of g, or nil.
func (g Guard) Validate() error {
	var faults state.Faults
	faults.Want(g.Absolute >= 0, "guard: REQUESTS is %v: want a number of 0 or more, 0 for no guard", g.Absolute)
	faults.Want(g.Relative >= 0, "guard: FACTOR is %v: want a number of 0 or more, such as 1.1", g.Relative)
	return errors.Join(faults...)
}
