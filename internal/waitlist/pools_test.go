package waitlist

import (
	"fmt"
	"testing"
	"time"
)

// With one slot no tenant holds any when it becomes free, so only the accounts can tell the tenants apart.
func TestWeightsHoldWhilePoolsComeAndGo(t *testing.T) {
	f := newFleet(1)
	for i := range 4 {
		f.add(1, client{tenant: "job", pool: fmt.Sprint("job ", i), weight: 1, answer: 8 * time.Second})
		f.add(1, client{tenant: "team", pool: fmt.Sprint("team ", i), weight: 3, answer: time.Second})
	}
	f.run(20 * time.Minute)
	f.wantShare(t, "team", 0.75)
}

func TestHeadStartCountsAcrossPools(t *testing.T) {
	l := New(10, 10, testMaxWait)
	warm := &Entry{Pool: "one backend", Group: "g", Tenant: "team", Weight: 1, HeadStart: 5 * time.Second}
	l.arrive(&Entry{Pool: "all", Group: "g", Tenant: "team", Weight: 1}, start)
	l.arrive(warm, start.Add(time.Second))
	if l.first("g", start.Add(time.Second)) != warm {
		t.Error("the cold request is next")
	}
}

func TestWaiterThatCannotGoLeavesTheSharesOfOthersAlone(t *testing.T) {
	f := newFleet(4)
	f.add(1, client{tenant: "stuck", pool: fullPool, weight: 1})
	f.add(10, client{tenant: "job", weight: 1, answer: time.Second})
	f.add(10, client{tenant: "team", weight: 3, answer: time.Second})
	f.run(time.Hour)
	f.resetFigures()
	f.add(10, client{tenant: "late", weight: 4, answer: time.Second})
	f.run(time.Minute)
	f.wantShare(t, "job", 0.125)
	f.wantShare(t, "late", 0.5)

	f.resetFigures()
	f.add(10, client{tenant: "stuck", weight: 1, answer: time.Second})
	f.run(time.Minute)
	if share := f.share("stuck"); share > 0.15 {
		t.Errorf("the tenant has saved up for %.2f of the time, and is due a ninth", share)
	}
}

func TestSlotsOfAnIdleFleetMakeNoDebt(t *testing.T) {
	f := newFleet(16)
	f.add(17, client{tenant: "job", weight: 1, answer: 4 * time.Second})
	for i := range 44 {
		f.add(1, client{tenant: fmt.Sprint(i % 11), weight: 1, answer: time.Second / 2})
	}
	f.resetFigures()
	f.run(6 * time.Second)
	if f.turns["job"] == 0 {
		t.Errorf("the job had no turn after its answers: %v", f.turns)
	}
}

// The flood takes most slots while no other tenant waits, and the team takes all of its own while the flood does.
func TestLightTenantDoesNotFallBehindAFlood(t *testing.T) {
	f := newFleet(8)
	f.add(30, client{tenant: "flood", weight: 1, answer: time.Second})
	f.add(1, client{tenant: "team", weight: 1, answer: 5 * time.Second})
	f.run(10 * time.Minute)
	if f.longestWait["team"] > 1 {
		t.Errorf("the team waited for %d slots", f.longestWait["team"])
	}
}
