package fleet_test

import (
	"testing"
	"time"

	"kvca/router/fleet"
	"kvca/router/policy"
)

func TestPressureFallsWithAge(t *testing.T) {
	last := fleet.MaxPressure + 1
	for _, age := range []time.Duration{0, time.Minute, 10 * time.Minute, time.Hour, 24 * time.Hour} {
		level := int(fleet.PressureLevel(1, age, policy.DefaultCost().Pressure))
		if level >= last {
			t.Errorf("level %d at %v, not below %d", level, age, last)
		}
		last = level
	}
	if fleet.PressureLevel(1, 0, time.Minute) != fleet.MaxPressure || last != 0 {
		t.Errorf("from %d to %d, want %d to 0", fleet.PressureLevel(1, 0, time.Minute), last, fleet.MaxPressure)
	}
}

func TestFillingCacheHasPressureUnlessItFillsSlowly(t *testing.T) {
	e := newOneEngine(t, gpuOnly(100_000))
	pressure := func() float64 {
		return e.Fleet.Mirrors.RenewPressure(e.Members[0], policy.DefaultCost().Pressure, e.Clock)
	}
	if got := pressure(); got != 0 {
		t.Errorf("an empty cache has the pressure %.2f", got)
	}
	e.returnFrom(44_000, hits)
	if got := pressure(); got < 0.4 || got > 0.6 {
		t.Errorf("a cache that has half filled in 34 s has the pressure %.2f", got)
	}
	e.Clock += time.Hour
	if got := pressure(); got > 0.01 {
		t.Errorf("an hour later it has %.2f", got)
	}
}
