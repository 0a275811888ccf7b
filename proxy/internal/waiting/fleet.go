package waiting

import (
	"slices"

	"kvca/internal/admission"
	"kvca/internal/waitlist"
	"kvca/proxy/internal/queue"
	"kvca/router"
)

// fleet is the queue's view of a Service: it implements queue.Fleet, queue.HealthViews and admission.ChangeLog.
type fleet struct{ *Service }

// changeLog is where the scheduler stands in the changes of the fleet. The queue's lock guards it.
type changeLog struct {
	loads *router.LoadChanges
	// changes is Service.changes at its last call.
	changes uint64
}

func (s fleet) AppendChanged(to []uint64) (keys []uint64, isComplete bool) {
	log := &s.changeLog
	seen := log.changes
	log.changes = s.changes.Load()
	keys, isComplete = log.loads.AppendKeys(to)
	return keys, isComplete && log.changes == seen
}

func (s fleet) ReadEngine(pool string, key uint64) (admission.Engine, bool) {
	return s.cfg.Router.ReadEngine(key, ParsePool(pool).Model)
}

func (s fleet) View(pool string) queue.View {
	v := s.viewOf(ParsePool(pool))
	return queue.View{Members: v.members, WithHealth: v.withHealth(), LacksMany: fewDown*len(v.down) > len(v.backends)}
}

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

// Matches takes a fingerprint of 0 for any.
func (s fleet) Matches(pool string, backends uint64) bool {
	p := ParsePool(pool)
	members, _ := s.cfg.Fleet.Model(p.Model)
	sameFleet := len(members) > 0 && (backends == 0 || s.viewOf(p).matches(backends))
	hasOnly := p.Only == "" || slices.ContainsFunc(members, func(b *router.Backend) bool { return b.ID == p.Only })
	return s.settings.Load().MaxActive != 0 && sameFleet && hasOnly
}

func (s fleet) Reserves(pool string) []waitlist.Reserves { return s.Service.Reserves.ofPool(pool) }

func (s fleet) ReserveScope(pool string) string { return s.Service.Reserves.scopeOf(pool) }
