package fleet_test

import (
	"testing"
	"time"

	"kvca/router"
	"kvca/router/internal/fleet"
)

func TestPressureFallsWithAge(t *testing.T) {
	last := fleet.MaxPressure + 1
	for _, age := range []time.Duration{0, time.Minute, 10 * time.Minute, time.Hour, 24 * time.Hour} {
		level := int(fleet.PressureLevel(age, router.DefaultCost().Pressure))
		if level >= last {
			t.Errorf("level %d at %v, not below %d", level, age, last)
		}
		last = level
	}
	if fleet.PressureLevel(0, time.Minute) != fleet.MaxPressure || last != 0 {
		t.Errorf("from %d to %d, want %d to 0", fleet.PressureLevel(0, time.Minute), last, fleet.MaxPressure)
	}
}
