package waitlist

import (
	"testing"
	"time"
)

func TestUnusedAdmissionsLetNoTenantTakeAllFreedCapacity(t *testing.T) {
	l, now := New(1000, 1, time.Hour), time.Unix(0, 0)
	wait := func(tenant string) *Entry {
		e := &Entry{Pool: "m", Group: "m", Tenant: tenant, Weight: 1, Units: 100, Timed: true, Since: now}
		l.Add(e, now)
		return e
	}
	wait("a")
	wait("b")
	for i := range 100 { // a holds a little more than b
		l.Admit(wait(map[bool]string{true: "a", false: "b"}[i < 55]), now)
	}
	now = now.Add(30 * time.Second)
	l.AddHeld("m", "a", -4500, now)
	l.AddHeld("m", "b", -3500, now)
	for range 200 { // b is admitted, but its node then finds no capacity
		l.Admit(wait("b"), now)
		l.AddHeld("m", "b", -100, now)
	}
	for range 80 {
		next := l.firstOfEachClass("m", now, func(string) []Reserves { return nil })[0]
		wait(next.Tenant)
		l.Admit(next, now)
	}
	if held := l.Held("m", "b"); held <= 5000 || held > 6000 {
		t.Errorf("b holds %d of 10,000 units, want a little over half", held)
	}
}
