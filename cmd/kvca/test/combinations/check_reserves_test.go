package combinations

import (
	"slices"
	"strconv"
)

// checkReserves compares the answers for tenants without a reserve with the slots that are left to them. Unlike
// --max-active alone, that holds exactly in a cluster too. A request uses its tenant's reserve also on a prefill
// engine or a troubled one, where it takes no slot, so the others may have more then.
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
	if len(percents) == 0 || w.has("roles") || s.group == anyGroup { // each side rounds its own reserves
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

// unreserved returns how many slots the reserves leave: one at least.
func unreserved(slots int, percents []int) int {
	sum := 0
	for _, percent := range percents {
		sum += percent
	}
	return max(slots-(slots*sum+99)/100, 1)
}
