package waiting

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"kvca/proxy/backend/group"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue/room"
)

// Pool is a set of backends for whose slots requests wait. Pools are comparable.
type Pool struct {
	// Model stands for all models that have the same backends, unless those have slots for each model. It is "" for all backends.
	Model string
	// Side is the side of a trial, or group.Rest.
	Side string
	// Only is the ID of its one backend, or "".
	Only string
	// except has the IDs of the side's backends that are left out, each behind an idSeparator.
	except string
}

// The separators of a pool's name. They are part of the peer protocol.
const (
	sideSeparator = "\t"
	idSeparator   = "\n"
)

// Name is how the queue and peers know the pool. A node that can't read it declines to schedule the pool.
func (p Pool) Name() string {
	name := p.Model
	if p.Side != group.Rest {
		name += sideSeparator + p.Side
	}
	if ids := p.Only + p.except; ids != "" {
		name += idSeparator + ids
	}
	return name
}

// ParsePool is the reverse of Pool.Name.
func ParsePool(name string) (p Pool) {
	name, ids, _ := strings.Cut(name, idSeparator)
	p.Model, p.Side, _ = strings.Cut(name, sideSeparator)
	if strings.HasPrefix(ids, idSeparator) {
		p.except = ids
	} else {
		p.Only = ids
	}
	return p
}

// Backends returns the backends of a pool. The result must not be changed.
func (s *Service) Backends(p Pool) []*fleet.Backend {
	if p.Only != "" {
		if b := s.cfg.Fleet.Get(p.Only); b != nil {
			return []*fleet.Backend{b.Facts()}
		}
		return nil
	}
	if p.Model == "" {
		return without(s.cfg.Fleet.All(), p.except)
	}
	members, _ := s.cfg.Fleet.Model(p.Model)
	return without(s.settings.Load().Shares.OnSide(members, p.Side), p.except)
}

// without returns the backends that a Pool's except leaves.
func without(backends []*fleet.Backend, except string) []*fleet.Backend {
	if except == "" {
		return backends
	}
	ids := strings.Split(except, idSeparator)
	return slices.DeleteFunc(slices.Clone(backends), func(b *fleet.Backend) bool { return slices.Contains(ids, b.ID) })
}

// sideOf returns the pool of the model's side on which routing would give a request one of choices.
func (s *Service) sideOf(model string, choices []*fleet.Backend) Pool {
	p := Pool{Model: s.cfg.Fleet.SlotSharing(model).Pool}
	if model != "" && len(choices) > 0 {
		p.Side = s.settings.Load().Shares.SideOf(choices[0])
	}
	return p
}

// poolOf narrows sideOf to the choices. A request without any is in the pool of the whole model. The pool leaves out the backends that
// are down only with avoidsDown, since its name would else change with each engine's health.
func (s *Service) poolOf(model string, choices []*fleet.Backend, avoidsDown bool) Pool {
	p := s.sideOf(model, choices)
	if len(choices) == 0 {
		return p
	}
	v := s.viewOf(p)
	if v.hasSlotsPerModel && slices.ContainsFunc(choices, (*fleet.Backend).HasSlotsPerModel) { // models with the same backends then have different room
		p.Model = model
	}
	takesAny := slices.Equal(choices, v.backends) || slices.Equal(choices, s.cfg.Router.Choices(&query.Request{MaySplit: true}, v.backends))
	switch {
	case takesAny && !avoidsDown:
		return p
	case !takesAny && len(choices) == 1:
		p.Only = choices[0].ID
		return p
	}
	isChoice := make(map[*fleet.Backend]bool, len(choices))
	for _, b := range choices {
		isChoice[b] = true
	}
	for _, b := range v.backends {
		isDown := b.Eligibility() > choices[0].Eligibility()
		if isDown && avoidsDown || !isDown && !takesAny && !isChoice[b] {
			p.except += idSeparator + b.ID
		}
	}
	return p
}

// pinAmong returns the one backend of a pool with Only, or nil.
func (p Pool) pinAmong(backends []*fleet.Backend) *fleet.Backend {
	if p.Only == "" || len(backends) == 0 {
		return nil
	}
	return backends[0]
}

// lacksEngines reports whether the pool's requests wait for an engine to start.
func (s *Service) lacksEngines(p Pool) bool { return p.Only == "" && s.AwaitsEngine(p.Model) }

// room returns the free slots of a pool, or math.MaxInt where there is nothing to wait for. Other than under a number it
// counts requests with that need.
func (s *Service) room(p Pool, need room.Need) int {
	most := s.settings.Load().MaxActive
	switch {
	case most == 0 && !s.isLimited(p.Model):
		return math.MaxInt
	case s.lacksEngines(p):
		return 0
	}
	v := s.viewOf(p)
	request := &query.Request{Model: p.Model, Pin: p.pinAmong(v.backends)}
	if most <= 0 {
		return v.roomForNeed(need, func() int { return s.cfg.Router.RoomForNeed(request, v.backends, need) })
	}
	if v.isLarge() {
		if slots, free := s.slots(p, p.Model); slots > 0 {
			return free
		}
	}
	return s.cfg.Router.RoomFor(request, v.backends, most)
}

// RoomForPeer is the function of queue.Queue.Share. known is false if there is no queue or no such pool here.
func (s *Service) RoomForPeer(name string) (free int, known bool) {
	if !s.hasPool(name) {
		return 0, false
	}
	return s.room(ParsePool(name), room.Need{}), true
}

// GroupName is how the queue and peers know a group of models on one side. It may follow a peer that has further models in the group.
func (s *Service) GroupName(group, side string) string {
	return s.leasesName(cmp.Or(s.adoptions.find(group).model, group), side)
}

// leasesName names leases after a model and a side. Under --max-active auto the name is another, since leases have another unit.
func (s *Service) leasesName(model, side string) string {
	name := Pool{Model: model, Side: side}.Name()
	if s.isAuto() {
		return name + idSeparator + "auto"
	}
	return name
}

// AwaitsEngine reports whether the model has no running engine, and a source that may bring one.
func (s *Service) AwaitsEngine(model string) bool {
	if !s.cfg.Fleet.HasSource(model) {
		return false
	}
	members, _ := s.cfg.Fleet.Model(model)
	return new(query.Request).BestEligibility(members) > fleet.LastResortFailing
}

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
