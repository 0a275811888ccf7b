package proxy

import (
	"cmp"
	"math/rand/v2"
	"slices"

	"kvca/proxy/internal/group"
	"kvca/proxy/internal/turn"
	"kvca/router"
)

var (
	excludedOtherGroup = router.Exclusion{Why: "in another group"}
	excludedNoShare    = router.Exclusion{Why: "its group has the share 0"}
)

func (c *activeConfig) shares() group.Shares { return c.GroupShares }

// shares are those of this moment, so that a rollback also reaches the requests that wait.
func (r *routing) shares() group.Shares { return r.current.Load().shares() }

// groupKey decides the group of a request's conversation, alike on all nodes and in all turns.
type groupKey struct {
	hash uint64
	// ofOneTurn says that the conversation has neither a name nor messages, so that its next turn has another hash.
	ofOneTurn bool
}

// identifyGroup sets the request's groupKey. A subagent stays with its parent.
func (r *routing) identifyGroup() {
	cfg, session := r.client.cfg, r.request.Session
	if len(cfg.GroupShares) == 0 { // hashing would be in vain, unless a share is set while the request waits
		r.groupKey = groupKey{hash: rand.Uint64(), ofOneTurn: true}
		return
	}
	scope := sessionScope(cfg.Key, r.models.caller.name(), r.parsed.Model)
	switch {
	case session.Key != 0 && r.sessionName() != "":
		r.groupKey = groupKey{hash: uint64(cmp.Or(session.Parent, session.Key))}
	case r.parser != nil && len(r.parser.outline.Opening) > 0:
		r.groupKey = groupKey{hash: scope.with(r.parser.outline.Opening).K0}
	case len(r.body.data) > 0:
		r.groupKey = groupKey{hash: scope.with(r.body.data).K0, ofOneTurn: true}
	default:
		r.groupKey = groupKey{hash: scope.with([]byte(r.client.id)).K0, ofOneTurn: true}
	}
}

// isDivided reports whether shares may divide the request's candidates.
func (r *routing) isDivided() bool {
	return len(r.shares()) > 0 && r.request.Model != "" && r.request.Pin == nil
}

// excludeWithoutShare makes the groups with the share 0 a last resort. They serve if no other backend is eligible,
// no fallback model can, and no engine has answered yet.
func (r *routing) excludeWithoutShare() {
	if !r.isDivided() {
		return
	}
	q := &r.request
	var takers takers
	var idle []*router.Backend
	for _, side := range r.shares().Divide(r.backends) {
		if side.Percent == 0 {
			idle = append(idle, side.Backends...)
		} else {
			takers.add(q, side.Backends, router.Eligible)
		}
	}
	barred := len(idle) > 0 && len(idle) < len(r.backends) && q.Rejects == router.LastResortFailing || r.hasOtherModel()
	for _, b := range idle {
		if barred || takers.replace(b) {
			q.Exclude(b, excludedNoShare)
		}
	}
}

// excludeOtherGroups keeps the request on the first of its sides that has a backend of the best eligibility. A side
// without prefill or decode engines of its own uses those of the next.
func (x *admission) excludeOtherGroups() {
	r := &x.routing
	if !r.isDivided() {
		return
	}
	var takers takers
	best := r.request.BestEligibility(r.backends)
	for _, side := range x.orderedSides() {
		for _, b := range side.Backends {
			if takers.replace(b) {
				r.request.Exclude(b, excludedOtherGroup)
			}
		}
		takers.add(&r.request, side.Backends, best)
	}
}

// orderedSides returns the sides of the request's model, the best for its conversation first. A prompt whose
// conversation can't be named stays with the one that it extends.
func (x *admission) orderedSides() []group.Side {
	r := &x.routing
	sides := r.shares().Divide(r.backends)
	group.Order(sides, r.groupKey.hash)
	if !r.groupKey.ofOneTurn || len(sides) < 2 || len(r.request.Chain) == 0 {
		return sides
	}
	if home := x.p.router.Continues(&r.request, r.backends); home != nil {
		i := slices.IndexFunc(sides, func(side group.Side) bool { return slices.Contains(side.Backends, home) })
		sides = slices.Concat(sides[i:i+1], sides[:i], sides[i+1:])
	}
	return sides
}

// takers are backends that can take a request, one for each role.
type takers []*router.Backend

func (t *takers) add(q *router.Request, backends []*router.Backend, want router.Eligibility) {
	for _, b := range backends {
		if q.Eligibility(b) == want && !slices.ContainsFunc(*t, func(other *router.Backend) bool { return sameRole(other, b) }) {
			*t = append(*t, b)
		}
	}
}

// replace reports whether one of them can take the place of b.
func (t takers) replace(b *router.Backend) bool {
	return slices.ContainsFunc(t, func(other *router.Backend) bool { return canReplace(other, b) })
}

// placeSide returns the side in whose caches the request's session is likely to be.
func (x *admission) placeSide() string {
	if len(x.routing.shares()) == 0 {
		return group.Rest
	}
	sides := x.orderedSides()
	if len(sides) == 0 {
		return group.Rest
	}
	i := slices.IndexFunc(sides, func(side group.Side) bool { return slices.ContainsFunc(side.Backends, isAvailable) })
	return sides[max(i, 0)].Name
}

// placeCounts sums up the places of all sides of a pool.
func (p *Proxy) placeCounts(pool string) router.PlaceCounts {
	sum := p.router.PlaceCounts(pool)
	for name := range p.config().GroupShares {
		side := p.router.PlaceCounts(turn.Pool{Model: pool, Side: name}.Name())
		sum.Residents += side.Residents
		sum.Waiters += side.Waiters
		sum.LongestWait = max(sum.LongestWait, side.LongestWait)
	}
	return sum
}
