package policy

import (
	"errors"
	"math"

	"kvca/router/internal/fleet"
	"kvca/state"
)

// Guard lets load decide where the candidates that hold the prefix are too busy.
// The zero value never does. The cost policy needs none: its cost is continuous.
type Guard struct {
	// Absolute is by how many active requests' worth of load the least-loaded
	// candidate must exceed the least-loaded backend; 0 switches the guard off.
	Absolute float64
	// Relative is by what factor it must exceed it as well.
	Relative float64
}

// trips is whether the order's candidates are all too busy. There must be at least one.
func (g Guard) trips(o *Offer) bool {
	if g.Absolute <= 0 {
		return false
	}
	candidates, least := math.Inf(1), math.Inf(1)
	for _, c := range o.Order.Candidates {
		candidates = min(candidates, o.LoadOf(c.Slot, c.Bypass, c.Slowness))
	}
	for _, b := range o.set.Backends {
		least = min(least, o.LoadOf(b.Slot, b.Bypass(), fleet.Slowness(b)))
	}
	return candidates-least > g.Absolute*o.cfg.ActiveBytes && candidates > g.Relative*least
}

// ValidateGuard returns all faults of g, or nil.
func ValidateGuard(g Guard) error {
	var faults state.Faults
	faults.Want(g.Absolute >= 0, "guard: REQUESTS is %v: want a number of 0 or more, 0 for no guard", g.Absolute)
	faults.Want(g.Relative >= 0, "guard: FACTOR is %v: want a number of 0 or more, such as 1.1", g.Relative)
	return errors.Join(faults...)
}
