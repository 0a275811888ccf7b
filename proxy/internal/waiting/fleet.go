package waiting

import (
	"slices"

	"kvca/internal/admission"
	"kvca/internal/waitlist"
	"kvca/router"
)

// fleet is the queue's view of a Service: it implements queue.Fleet.
type fleet struct{ *Service }

func (s fleet) Group(pool string) string {
	p := ParsePool(pool)
	return s.GroupName(s.cfg.Fleet.SlotSharing(p.Model).Group, p.Side)
}

// AppendEngines follows the limit of the moment: under an earlier, lower one, later requests would keep a waiter out for good.
func (s fleet) AppendEngines(to []admission.Engine, pool string) (engines []admission.Engine, isLimited bool) {
	p := ParsePool(pool)
	switch {
	case s.settings.Load().MaxActive == 0:
		return to, false
	case s.lacksEngines(p):
		return to, true
	}
	backends := s.Backends(p)
	engines = s.cfg.Router.AppendModelEngines(to, p.Model, backends, p.pinAmong(backends))
	return engines, len(engines) > len(to)
}

// Matches takes a fingerprint of 0 for any. It takes that of an earlier release too, whose waiters would else seldom find a backend with
// slots for each model empty.
func (s fleet) Matches(pool string, backends uint64) bool {
	p := ParsePool(pool)
	members, _ := s.cfg.Fleet.Model(p.Model)
	sameFleet := len(members) > 0 && (backends == 0 || backends == s.fingerprint(p) || backends == s.releasedFingerprint(p))
	hasOnly := p.Only == "" || slices.ContainsFunc(members, func(b *router.Backend) bool { return b.ID == p.Only })
	return s.settings.Load().MaxActive != 0 && sameFleet && hasOnly
}

func (s fleet) Reserves(pool string) []waitlist.Reserves { return s.Service.Reserves.ofPool(pool) }

func (s fleet) ReserveScope(pool string) string { return s.Service.Reserves.scopeOf(pool) }
