package tenant

import (
	"fmt"
	"math/bits"
	"slices"
	"time"

	"kvca/internal/document"
)

// Roster is the tenants of one version of the keys file. It is immutable. Its methods accept a nil
// receiver, for a node without tenants.
type Roster struct {
	byName    map[string]*Tenant
	names     []string
	reserving []*Tenant
	// levels has a bit for each level of importance that a tenant has. A lower priority class is
	// more important, and within a class a tenant with a reserve comes first.
	levels uint32
	// saltsDiffer says that not all tenants have the same Tenant.CacheSalt.
	saltsDiffer bool
}

// NewRoster returns the roster of tenants with different names.
func NewRoster(tenants []*Tenant) *Roster {
	r := &Roster{byName: make(map[string]*Tenant, len(tenants))}
	for _, t := range tenants {
		r.byName[t.Name] = t
		r.names = append(r.names, t.Name)
		r.levels |= 1 << t.level()
		r.saltsDiffer = r.saltsDiffer || t.CacheSalt != tenants[0].CacheSalt
		if t.ReservedPercent > 0 {
			r.reserving = append(r.reserving, t)
		}
	}
	return r
}

// KeepsApart reports whether any two tenants must not share a cache. shareCaches is the flag of
// that name.
func (r *Roster) KeepsApart(shareCaches bool) bool {
	return r != nil && (r.saltsDiffer || !shareCaches && len(r.names) > 1 && r.Named(r.names[0]).CacheSalt == "")
}

// KeepsApartAt is KeepsApart for the tenants that may use one of a backend's models, as allows
// says.
func (r *Roster) KeepsApartAt(models []string, shareCaches bool, allows func(*Tenant, string) bool) bool {
	if !r.KeepsApart(shareCaches) {
		return false
	}
	var first *Tenant
	for _, name := range r.names {
		switch t := r.byName[name]; {
		case !slices.ContainsFunc(models, func(model string) bool { return allows(t, model) }):
		case first == nil:
			first = t
		case t.CacheSalt != first.CacheSalt, t.CacheSalt == "" && !shareCaches:
			return true
		}
	}
	return false
}

// OwnsFleet reports whether t is the only tenant, and may use all models. No other client needs
// protection from such a tenant.
func (r *Roster) OwnsFleet(t *Tenant) bool {
	return t != nil && len(r.Names()) == 1 && len(t.Models) == 0
}

// IsRanked reports whether the tenants differ in priority class or weight.
func (r *Roster) IsRanked() bool {
	names := r.Names()
	return slices.ContainsFunc(names, func(name string) bool {
		t, first := r.Named(name), r.Named(names[0])
		return t.Class != first.Class || t.Weight != first.Weight
	})
}

// Named returns the tenant of that name, or nil.
func (r *Roster) Named(name string) *Tenant {
	if r == nil {
		return nil
	}
	return r.byName[name]
}

// Names returns the names of all tenants. The list is shared; it must not be changed.
func (r *Roster) Names() []string {
	if r == nil {
		return nil
	}
	return r.names
}

// Reserving returns the tenants that have a reserve. The list is shared; it must not be changed.
func (r *Roster) Reserving() []*Tenant {
	if r == nil {
		return nil
	}
	return r.reserving
}

// ReserveProblem says why the reserves have no effect, or returns "". mayQueue is false under
// --max-active 0.
func (r *Roster) ReserveProblem(mayQueue bool) string {
	if mayQueue || len(r.Reserving()) == 0 {
		return ""
	}
	var names []string
	for _, t := range r.reserving {
		names = append(names, t.Name)
	}
	return fmt.Sprintf("reserved_percent of %s has no effect under --max-active 0: remove that setting", document.JoinNames(names))
}

// Headroom returns the part of a node's shared limits that t must leave to more important tenants,
// so that a flood from t can't shut them out. It grows with the number of more important levels
// that have a tenant: 0 for none, 25 % for one, 33 % for two, and always less than 50 %. t is nil
// for a client without a tenant.
func (r *Roster) Headroom(t *Tenant) float64 {
	if r == nil {
		return 0
	}
	ahead := float64(bits.OnesCount32(r.levels & (1<<t.level() - 1)))
	return ahead / (ahead + 1) / 2
}

// NodeFeatures are the settings of a node without which some keys of a tenant have no effect.
type NodeFeatures struct {
	// Queues is false under --max-active 0 without a duration of --session-wait. Paces is false if
	// --max-active is a number.
	Queues, Paces bool
	// EnginePriority is the flag of that name.
	EnginePriority bool
	// HoldsAgents reports whether --session-wait auto queues all agents of a tenant with that
	// Tenant.ClientTimeout.
	HoldsAgents func(clientTimeout time.Duration) bool
}

// Warnings describes the valid keys that probably don't do what was meant on such a node. See also
// ReserveProblem.
func (r *Roster) Warnings(node NodeFeatures) (warnings []string) {
	warn := func(format string, applies func(*Tenant) bool) {
		var names []string
		for _, name := range r.Names() {
			if applies(r.Named(name)) {
				names = append(names, name)
			}
		}
		if len(names) > 0 {
			warnings = append(warnings, fmt.Sprintf(format, document.JoinNames(names)))
		}
	}
	if !node.Queues && r.IsRanked() {
		warn("class or weight of %s has no effect under --max-active 0: remove that setting",
			func(t *Tenant) bool {
				return (t.Class != defaultClass || t.Weight != 1) && !node.HoldsAgents(t.ClientTimeout)
			})
	}
	warn("priority of %s has no effect without --engine-priority: for the priority in the queue, set class: 0 (highest) to 9",
		func(t *Tenant) bool { return t.Priority != 0 && !node.EnginePriority })
	warn("time_per_token of %s does not throttle lower priorities while --max-active is a number",
		func(t *Tenant) bool { return t.TimePerToken > 0 && !node.Paces })
	warn("time_per_token of %s has no unit, and so means seconds: want one, as in 80ms",
		func(t *Tenant) bool { return t.goalLacksUnit })
	warn("client_timeout of %s has no unit, and so means seconds: want one, as in 10m",
		func(t *Tenant) bool { return t.timeoutLacksUnit && !node.HoldsAgents(t.ClientTimeout) })
	return warnings
}
