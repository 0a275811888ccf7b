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
	// Model represents all models that have the same backends, unless those backends have separate
	// slots for each model. It is "" for all backends.
	Model string
	// Side is the side of a canary, or group.Rest.
	Side string
	// Only is the ID of the pool's only backend, or "".
	Only string
	// except has the IDs of the side's excluded backends, each preceded by idSeparator.
	except string
}

// The separators of a pool's name. They are part of the peer protocol.
const (
	sideSeparator = "\t"
	idSeparator   = "\n"
)

// Name returns the name by which the queue and peers identify the pool. A node that can't parse the
// name declines to schedule the pool.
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

// without returns the backends that are not listed in except, which has the format of Pool.except.
func without(backends []*fleet.Backend, except string) []*fleet.Backend {
	if except == "" {
		return backends
	}
	ids := strings.Split(except, idSeparator)
	return slices.DeleteFunc(slices.Clone(backends), func(b *fleet.Backend) bool { return slices.Contains(ids, b.ID) })
}

// sideOf returns the pool for the model and for the side that the backends in choices belong to.
func (s *Service) sideOf(model string, choices []*fleet.Backend) Pool {
	p := Pool{Model: s.cfg.Fleet.SlotSharing(model).Pool}
	if model != "" && len(choices) > 0 {
		p.Side = s.settings.Load().Shares.SideOf(choices[0])
	}
	return p
}

// poolOf narrows the pool of sideOf to the choices. A request without choices is in the pool of the
// whole model. Backends that are down are excluded only if avoidsDown is true, because the pool's
// name would otherwise change with each engine's health.
func (s *Service) poolOf(model string, choices []*fleet.Backend, avoidsDown bool) Pool {
	p := s.sideOf(model, choices)
	if len(choices) == 0 {
		return p
	}
	v := s.viewOf(p)
	if v.hasSlotsPerModel && slices.ContainsFunc(choices, (*fleet.Backend).HasSlotsPerModel) { // each model then has its own capacity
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

// room returns the free capacity of a pool, or math.MaxInt if the pool has no limit. With a fixed
// --max-active it counts free slots, and otherwise it counts the requests with that need that would
// fit.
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

// RoomForPeer is the function to pass to queue.Queue.Share for Config.Queue. known is false if this
// node has no limit or no such pool.
func (s *Service) RoomForPeer(name string) (free int, known bool) {
	if !s.hasPool(name) {
		return 0, false
	}
	return s.room(ParsePool(name), room.Need{}), true
}

// GroupName returns the name by which the queue and peers identify a group of models on one side.
// The name may be adopted from a peer that has further models in the group.
func (s *Service) GroupName(group, side string) string {
	return s.leasesName(cmp.Or(s.adoptions.find(group).model, group), side)
}

// leasesName returns the name under which the leases of a model and side are counted. The name
// differs under --max-active auto, because leases have another unit there.
func (s *Service) leasesName(model, side string) string {
	name := Pool{Model: model, Side: side}.Name()
	if s.isAuto() {
		return name + idSeparator + "auto"
	}
	return name
}

// AwaitsEngine reports whether the model has no running engine, but service discovery may still
// find one.
func (s *Service) AwaitsEngine(model string) bool {
	if !s.cfg.Fleet.HasSource(model) {
		return false
	}
	members, _ := s.cfg.Fleet.Model(model)
	return new(query.Request).BestEligibility(members) > fleet.LastResortFailing
}

var (
	excludedOtherGroup = query.Exclusion{Why: "in another group"}
	excludedNoShare    = query.Exclusion{Why: "its group's traffic share is 0"}
)

// SideKey decides which side of a canary a request's conversation uses. The result is the same on
// all nodes and for all turns.
type SideKey struct {
	Hash uint64
	// OfOneTurn says that the conversation has neither a name nor messages, so its next turn will
	// have a different hash.
	OfOneTurn bool
}

// sidesOf divides a request's backends into sides by the current shares, so that a rollback also
// affects queued requests. It returns nil if no share applies to the request.
func (s *Service) sidesOf(q *query.Request, backends []*fleet.Backend) []group.Side {
	shares := s.settings.Load().Shares
	if len(shares) == 0 || q.Model == "" || q.Pin != nil {
		return nil
	}
	return shares.Divide(backends)
}

// ExcludeWithoutShare makes the groups with a share of 0 a last resort. They serve a request only
// if no other backend is eligible, no fallback model can serve it, and no engine has responded yet.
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

// KeepOnSide restricts the request to the first of its sides that has a backend of the best
// eligibility. A side without its own prefill or decode engines uses the next side's engines.
// KeepOnSide reports whether the request inherits the side of an earlier turn regardless of its
// key, because it continues a stored response or extends a cached prompt.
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

// homeFirst moves the side that contains home to the front. home is the backend that has the prompt
// which the request extends, and may be nil.
func homeFirst(sides []group.Side, home *fleet.Backend) []group.Side {
	i := slices.IndexFunc(sides, func(side group.Side) bool { return slices.Contains(side.Backends, home) })
	if i <= 0 {
		return sides
	}
	return slices.Concat(sides[i:i+1], sides[:i], sides[i+1:])
}

// takers has one backend for each role that can serve a request.
type takers []*fleet.Backend

func (t *takers) add(q *query.Request, backends []*fleet.Backend, want fleet.Eligibility) {
	for _, b := range backends {
		if q.Eligibility(b) == want && !slices.ContainsFunc(*t, func(other *fleet.Backend) bool { return SameRole(other, b) }) {
			*t = append(*t, b)
		}
	}
}

// replace reports whether one of the takers can replace b.
func (t takers) replace(b *fleet.Backend) bool {
	return slices.ContainsFunc(t, func(other *fleet.Backend) bool { return CanReplace(other, b) })
}

// CanReplace reports whether other has the role of b, or serves whole requests.
func CanReplace(other, b *fleet.Backend) bool {
	role, transfer := other.Role()
	return SameRole(other, b) || role != fleet.RolePrefill && !transfer.Required
}

// SameRole reports whether two backends have the same role in disaggregated prefill, and use the
// same kind of KV transfer.
func SameRole(a, b *fleet.Backend) bool {
	role, transfer := a.Role()
	otherRole, otherTransfer := b.Role()
	return role == otherRole && transfer == otherTransfer
}
