package tenant

import (
	"fmt"

	"kvca/proxy/document"
)

// NodeFeatures are the settings of a node without which some keys of a tenant have no effect.
type NodeFeatures struct {
	// Queues is true under --max-active or --session-wait, and Paces under --max-active auto.
	Queues, Paces bool
	// EnginePriority is the flag of that name.
	EnginePriority bool
}

// Warnings describes the valid keys that probably don't do what was meant on such a node. See also ReserveProblem.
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
		warn("class or weight of %s orders no requests without a queue: set --max-active auto",
			func(t *Tenant) bool { return t.Class != defaultClass || t.Weight != 1 })
	}
	warn("priority of %s has no effect without --engine-priority: for the priority in the queue, set class: 0 (highest) to 9",
		func(t *Tenant) bool { return t.Priority != 0 && !node.EnginePriority })
	warn("time_per_token of %s holds no lower priority back without --max-active auto",
		func(t *Tenant) bool { return t.TimePerToken > 0 && !node.Paces })
	warn("time_per_token of %s has no unit, and so means seconds: want one, as in 80ms",
		func(t *Tenant) bool { return t.goalLacksUnit })
	return warnings
}
