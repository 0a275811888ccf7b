package combinations

import (
	"slices"
	"strconv"
)

// checkReserves checks that tenants without a reserve run no more requests than there are
// unreserved slots. Unlike --max-active alone, this limit is exact in a cluster too. A request on a
// prefill engine or on an engine with an incident uses its tenant's reserve without taking a slot.
// The other tenants may then run more, so those cases are skipped.
func (w *world) checkReserves(s side) {
	values := w.values("max-active", "0")
	maxActive, _ := strconv.Atoi(values[0])
	for _, value := range values {
		if value != values[0] || maxActive == 0 {
			return
		}
	}
	var percents []int
	for _, t := range w.tenants {
		if t.Reserved > 0 && mayUse(t, s.model) {
			percents = append(percents, t.Reserved)
		}
	}
	if len(percents) == 0 || w.has("roles") || s.group == anyGroup { // each group rounds its own reserves
		return
	}
	slots := 0
	for _, e := range w.fleet {
		if weight, _ := e.keys["weight"].(int); s.has(e) {
			slots += maxActive * max(weight, 1)
		}
	}
	left := unreserved(slots, percents)
	most, at := w.peak(func(r *request, v *visit) bool {
		troubled := slices.ContainsFunc(w.fleet, func(e *engineHost) bool {
			return e.model == s.model && w.hadIncident(e.id, v.widened(recoveryTime, 0))
		})
		return r.tenant != nil && r.tenant.Reserved == 0 && s.has(v.engine) && !troubled
	})
	if most > 0 {
		w.expect(promiseUnreserved, most <= left, "tenants without a reserve had %d requests for %v at %v, and %v %% leave them %d slots", most, s, at, percents, left)
	}
}

// unreserved returns the number of slots that are not reserved, which is at least one.
func unreserved(slots int, percents []int) int {
	sum := 0
	for _, percent := range percents {
		sum += percent
	}
	return max(slots-(slots*sum+99)/100, 1)
}
