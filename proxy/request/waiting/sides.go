package waiting

import (
	"slices"

	"kvca/proxy/backend/group"
	"kvca/router/fleet"
	"kvca/router/query"
)

var (
	excludedOtherGroup = query.Exclusion{Why: "in another group"}
	excludedNoShare    = query.Exclusion{Why: "its group has the share 0"}
)

// SideKey decides the side of a request's conversation, alike on all nodes and in all turns.
type SideKey struct {
	Hash uint64
	// OfOneTurn says that the conversation has neither a name nor messages, so that its next turn has another hash.
	OfOneTurn bool
}

// sidesOf divides a request's backends by the shares of this moment, so that a rollback also reaches the requests that
// wait. It returns nil if no share concerns the request.
func (s *Service) sidesOf(q *query.Request, backends []*fleet.Backend) []group.Side {
	shares := s.settings.Load().Shares
	if len(shares) == 0 || q.Model == "" || q.Pin != nil {
		return nil
	}
	return shares.Divide(backends)
}

// ExcludeWithoutShare makes the groups with the share 0 a last resort. They serve if no other backend is eligible,
// no fallback model can, and no engine has answered yet.
func (s *Service) ExcludeWithoutShare(q *query.Request, backends []*fleet.Backend, hasFallback func() bool) {
	var takers takers
	var idle []*fleet.Backend
	for _, side := range s.sidesOf(q, backends) {
		if side.Percent == 0 {
			idle = append(idle, side.Backends...)
		} else {
			takers.add(q, side.Backends, fleet.Eligible)
		}
	}
	if len(idle) == 0 {
		return
	}
	barred := len(idle) < len(backends) && q.Rejects == fleet.LastResortFailing || hasFallback()
	for _, b := range idle {
		if barred || takers.replace(b) {
			q.Exclude(b, excludedNoShare)
		}
	}
}

// KeepOnSide keeps the request on the first of its sides that has a backend of the best eligibility. A side
// without prefill or decode engines of its own uses those of the next. It reports whether the request inherits the side of
// an earlier turn whatever its key: it continues a stored response, or extends a prompt.
func (s *Service) KeepOnSide(q *query.Request, backends []*fleet.Backend, key SideKey) (inheritsSide bool) {
	sides := s.sidesOf(q, backends)
	if len(sides) < 2 {
		return q.Pin != nil
	}
	group.Order(sides, key.Hash)
	if key.OfOneTurn && len(q.Chain) > 0 {
		home := s.cfg.Router.Continues(q, backends)
		sides = homeFirst(sides, home)
		inheritsSide = home != nil
	}
	var takers takers
	best := q.BestEligibility(backends)
	for _, side := range sides {
		for _, b := range side.Backends {
			if takers.replace(b) {
				q.Exclude(b, excludedOtherGroup)
			}
		}
		takers.add(q, side.Backends, best)
	}
	return inheritsSide
}

// homeFirst puts the side of home first. home has the prompt that a request extends, and may be nil.
func homeFirst(sides []group.Side, home *fleet.Backend) []group.Side {
	i := slices.IndexFunc(sides, func(side group.Side) bool { return slices.Contains(side.Backends, home) })
	if i <= 0 {
		return sides
	}
	return slices.Concat(sides[i:i+1], sides[:i], sides[i+1:])
}

// takers are backends that can take a request, one for each role.
type takers []*fleet.Backend

func (t *takers) add(q *query.Request, backends []*fleet.Backend, want fleet.Eligibility) {
	for _, b := range backends {
		if q.Eligibility(b) == want && !slices.ContainsFunc(*t, func(other *fleet.Backend) bool { return SameRole(other, b) }) {
			*t = append(*t, b)
		}
	}
}

// replace reports whether one of them can take the place of b.
func (t takers) replace(b *fleet.Backend) bool {
	return slices.ContainsFunc(t, func(other *fleet.Backend) bool { return CanReplace(other, b) })
}

// CanReplace reports whether other has the role of b, or serves whole requests.
func CanReplace(other, b *fleet.Backend) bool {
	role, transfer := other.Role()
	return SameRole(other, b) || role != fleet.RolePrefill && !transfer.Required
}

// SameRole reports whether two backends take the same half of a request, by the same kind of transfer.
func SameRole(a, b *fleet.Backend) bool {
	role, transfer := a.Role()
	otherRole, otherTransfer := b.Role()
	return role == otherRole && transfer == otherTransfer
}
