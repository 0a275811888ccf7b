package waitlist

import (
	"fmt"
	"math"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// firstTenant returns the tenant of the first candidate of the group "g", or "".
func (l *List) firstTenant(all ...Reserves) string {
	if next := l.firstOfEachClass("g", start, func(string) []Reserves { return all }); len(next) > 0 {
		return next[0].Tenant
	}
	return ""
}

func (l *List) wait(tenant string, class int) {
	l.arrive(&Entry{Pool: "p", Group: "g", Tenant: tenant, Class: class, Weight: 1, Timed: true}, start)
}

func TestReserveThatOthersOccupyGetsTheNextFreeSlots(t *testing.T) {
	l, table := New(10, 10, time.Minute), NewReserveTable(map[string]float64{"team": 25})
	l.wait("job", 0)
	l.wait("team", 9)
	for held, want := range []string{"team", "team", "job"} {
		if got := l.firstTenant(table.Reserves(8, 1)); got != want {
			t.Errorf("%q is next while the team holds %d, want %q", got, held, want)
		}
		l.AddHeld("g", "team", 1, start)
	}
	if got := l.firstTenant(table.Reserves(16, 1)); got != "team" {
		t.Errorf("%q is next after the reserve has grown with the fleet", got)
	}
}

func TestNestedReserveKeepsOnlyItsOwnFreeSlots(t *testing.T) {
	l := New(10, 10, time.Minute)
	l.wait("job", 5)
	for _, c := range []struct {
		free, freeOfAdapter int
		want                string
	}{{3, 2, "job"}, {2, 2, ""}, {1, 1, ""}, {2, 1, "job"}, {1, 0, "job"}} {
		adapter := Reserves{Slots: 4, Free: c.freeOfAdapter, Percent: map[string]float64{"team": 50}, Nested: true}
		if got := l.firstTenant(Reserves{Slots: 16, Free: c.free}, adapter); got != c.want {
			t.Errorf("%+v: %q is next", c, got)
		}
	}
}

func TestTenantBelowTheReserveOfItsModelPassesThoseOfOthers(t *testing.T) {
	adapter := Reserves{Slots: 4, Free: 1, Percent: map[string]float64{"team": 25, "chat": 25}}
	base := Reserves{Slots: 16, Free: 2, Percent: map[string]float64{"chat": 25}}
	l := New(10, 10, time.Minute)
	l.wait("chat", 0)
	l.AddHeld("g", "chat", 1, start)
	l.wait("team", 5)
	if got := l.firstTenant(adapter, base); got != "team" {
		t.Errorf("%q is next, want the team", got)
	}
}

func TestReservesKeepTheirUnroundedSumAndLessThanOneSlotMore(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		percent := make(map[string]float64)
		for i, p := range rapid.SliceOfN(rapid.Float64Range(0, 9), 1, 10).Draw(t, "percent") {
			percent[fmt.Sprint(i)] = p
		}
		l, r := New(1, 1, time.Minute), NewReserveTable(percent).Reserves(rapid.IntRange(1, 100).Draw(t, "slots"), 0)
		for range 30 {
			l.AddHeld("g", fmt.Sprint(rapid.IntRange(0, 10).Draw(t, "tenant")), rapid.IntRange(-2, 2).Draw(t, "change"), start)
			unused, unheld := 0.0, r.Slots-1
			for tenant, p := range percent {
				unused += max(r.slotsOf(p)-float64(l.Held("g", tenant)), 0)
				unheld -= min(l.Held("g", tenant), r.Of(tenant))
			}
			if kept := float64(l.Kept("g", r)); kept >= unused+1 || kept < math.Min(unused-1e-5, float64(unheld)) {
				t.Fatalf("%v slots are kept for unused reserves of %v", kept, unused)
			}
		}
	})
}
