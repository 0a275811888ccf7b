package waitlist

import (
	"testing"
	"time"
)

func TestSlotIsOwedOnlyWithinAnOverrunReserve(t *testing.T) {
	for name, c := range map[string]struct {
		free, held, unbooked int
		untimed, want        bool
	}{
		"others hold all slots":              {want: true},
		"they hold more than all":            {free: -3, held: 1, want: true},
		"a slot is free, on another backend": {free: 1},
		"the unused reserve is another's":    {held: 2},
		"its last slot may be on its way":    {held: 1, unbooked: 1},
		"the slot would never be counted":    {untimed: true},
	} {
		l, now := New(1, 1, time.Minute), time.Now()
		e := &Entry{Pool: "m", Group: "m", Tenant: "team", Weight: 1, Since: now, Timed: !c.untimed}
		l.Add(e, now)
		l.AddHeld("m", "team", c.held, now)
		reserves := []Reserves{{Slots: 8, Free: c.free, Percent: map[string]float64{"team": 25, "quiet": 25}}}
		if got := l.IsOwedSlot(e, reserves, c.unbooked); got != c.want {
			t.Errorf("%s: owed is %v", name, got)
		}
	}
}
