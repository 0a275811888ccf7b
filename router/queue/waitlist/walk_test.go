package waitlist

import (
	"cmp"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestWalkYieldsEveryWaiterInOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l, now := New(1000, 1<<30, time.Minute), time.Unix(1e9, 0)
		var waiting []*Entry
		for range rapid.IntRange(20, 120).Draw(t, "arrivals") {
			now = now.Add(time.Duration(rapid.IntRange(0, 3).Draw(t, "seconds")) * time.Second)
			e := drawWaiter(t, now)
			l.Add(e, now)
			waiting = append(waiting, e)
			l.Park(rapid.SampledFrom(waiting).Draw(t, "parked"), Parking(rapid.IntRange(0, int(HardParked)).Draw(t, "parking")))
			got := walkAll(l, now)
			slices.SortFunc(waiting, compareWaiters)
			if want := slices.DeleteFunc(slices.Clone(waiting), func(e *Entry) bool { return e.parking == HardParked }); !slices.Equal(got, want) {
				t.Fatalf("the walk has %v, want %v", got, want)
			}
			if rapid.IntRange(0, 2).Draw(t, "admits") == 2 {
				i := rapid.IntRange(0, len(waiting)-1).Draw(t, "admitted")
				l.Admit(waiting[i], now)
				waiting = slices.Delete(waiting, i, i+1)
			}
		}
	})
}

func drawWaiter(t *rapid.T, now time.Time) *Entry {
	tenant := rapid.IntRange(0, 5).Draw(t, "tenant")
	return &Entry{
		Group: "group", Tenant: string(rune('a' + tenant)), Weight: float64(1 + tenant%3), Since: now, Deadline: now.Add(time.Hour),
		Pool:      rapid.SampledFrom([]string{"base", "adapter"}).Draw(t, "pool"),
		Class:     rapid.IntRange(0, 1).Draw(t, "class"),
		Person:    rapid.Uint64Range(0, 3).Draw(t, "person"),
		User:      rapid.Uint64Range(0, 3).Draw(t, "user"),
		HeadStart: time.Duration(rapid.IntRange(0, 20).Draw(t, "head start")) * time.Second,
		Overdue:   rapid.Bool().Draw(t, "overdue"),
		Timed:     rapid.Bool().Draw(t, "timed"),
	}
}

// walkAll returns the waiters in order. It skips old turns (early admissions of aged waiters),
// since those waiters appear again at their usual positions.
func walkAll(l *List, now time.Time) (all []*Entry) {
	w := l.Walk("group", now, func(string) []Reserves { return nil }, func(*Entry) bool { return true })
	for e := w.Next(); e != nil; e = w.Next() {
		if !w.IsOldTurn() {
			all = append(all, e)
		}
	}
	return all
}

// compareWaiters orders by class, by parking, by the tenant's account, and then within the tenant.
func compareWaiters(a, b *Entry) int {
	withinTenant := 1
	if a.goesBefore(b) {
		withinTenant = -1
	}
	return cmp.Or(cmp.Compare(a.Class, b.Class), cmp.Compare(a.parking, b.parking), a.flow.account.compare(b.flow.account), withinTenant)
}
