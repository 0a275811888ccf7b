package waitlist

import (
	"slices"
	"testing"
	"time"
)

func (l *List) arriveWithUnits(tenant string, units int) *Entry {
	e := newEntry(tenant, "m", 5, 1)
	e.Units = units
	e.Timed = true
	l.arrive(e, start)
	return e
}

func TestTenantsShareUnitsAndNotRequests(t *testing.T) {
	l := New(100, 100, time.Hour)
	for range 40 {
		l.arriveWithUnits("short", 10)
		l.arriveWithUnits("long", 100)
	}
	for range 33 {
		l.Admit(l.first("m", start), start)
	}
	if short, long := l.Held("m", "short"), l.Held("m", "long"); short != 300 || long != 300 {
		t.Errorf("they hold %d and %d units, want 300 each", short, long)
	}
}

func TestLargeWaiterIsPassedOnlyForAReserve(t *testing.T) {
	l := New(100, 100, time.Hour)
	large := l.arriveWithUnits("job", 300)
	l.arriveWithUnits("other", 1)
	reserved := l.arriveWithUnits("team", 1)
	for name, c := range map[string]struct {
		free, fits int
		want       *Entry
	}{
		"it fits":                      {500, 300, large},
		"no engine has room for it":    {500, 299, reserved},
		"it would take of the reserve": {399, 300, reserved},
	} {
		reserves := func(string) []Reserves {
			return []Reserves{{Slots: 1000, Free: c.free, Percent: map[string]float64{"team": 10}}}
		}
		got := slices.DeleteFunc(l.firstOfEachClass("m", start, reserves), func(e *Entry) bool { return e.Units > c.fits })
		if len(got) == 0 || got[0] != c.want || large.IsUrgent() || !reserved.IsUrgent() {
			t.Errorf("%s: got %v, want the waiter of %s, and only the team's to be urgent", name, got, c.want.Tenant)
		}
	}
}

func TestOldWaiterIsUrgentWhileItsTenantHoldsNothing(t *testing.T) {
	l, later := New(100, 100, time.Minute), start.Add(31*time.Second)
	l.arriveWithUnits("job", 300)
	l.arriveWithUnits("job", 300)
	for i, want := range []bool{true, false} {
		e := l.first("m", later)
		if e.IsUrgent() != want {
			t.Errorf("waiter %d: urgent is %t", i, !want)
		}
		l.Admit(e, later)
	}
}

func TestSlotsOfAnotherModelUseNoReserve(t *testing.T) {
	l := New(100, 100, time.Minute)
	r := NewReserveTable(map[string]float64{"team": 25}).Reserves(8, 8)
	r.Apart = []string{"other model"}
	l.AddHeld("m", "team", 2, start)
	for want := range 3 {
		if got := l.Kept("m", l.SetApart(r)); got != want {
			t.Errorf("with %d of 2 slots in the other model, %d are kept", want, got)
		}
		l.AddHeld("other model", "team", 1, start)
	}
}

func TestOldWaiterWithoutLeaseIsUrgentOnlyInAnOldTurnOfFlex(t *testing.T) {
	q := newUserQueue(100)
	q.send("ccccccccccccccc", func(e *Entry) { e.Units = 1 })
	q.send("ff", func(e *Entry) { e.Units, e.Class = 1, FlexClass })
	q.now = q.now.Add(40 * time.Minute)
	for turn := 1; q.Len() > 0; turn++ {
		if e := q.first("m", q.now); e.IsUrgent() != (turn == oldTurnEvery) {
			t.Errorf("turn %d, of class %d: urgent is %t", turn, e.Class, e.IsUrgent())
		}
		q.serve(1)
	}
}

func TestRequestPaysForUnitsBeyondItsEstimate(t *testing.T) {
	l, later := New(100, 100, time.Hour), start.Add(time.Minute)
	for range 2 {
		l.arriveWithUnits("grows", 1)
		l.arriveWithUnits("exact", 100)
	}
	for range 2 {
		l.Admit(l.first("m", start), start)
	}
	l.AddHeld("m", "grows", 499, start)
	l.AddHeld("m", "exact", -100, later)
	l.AddHeld("m", "grows", -500, later)
	if next := l.first("m", later); next.Tenant != "exact" {
		t.Errorf("%s is next, after five times the other's use", next.Tenant)
	}
}

func TestDebtOutlastsAMomentWithoutHeldUnits(t *testing.T) {
	l, later := New(100, 100, time.Minute), start.Add(20*time.Second)
	for range 2 {
		l.arriveWithUnits("long", 5000)
		l.arriveWithUnits("short", 100)
	}
	l.Admit(l.first("m", start), start)
	l.AddHeld("m", "long", -5000, later)
	l.groups["m"].class[5].clock = 5000 * 20 // as after a further turn of the long prompts
	l.Admit(l.first("m", later), later)
	if next := l.first("m", later); next.Tenant != "short" {
		t.Errorf("%s is next", next.Tenant)
	}
}
