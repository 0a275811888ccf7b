package waitlist

import (
	"fmt"
	"testing"
	"time"
)

// With a single slot, no tenant holds any when it becomes free. So only the tenants' accounts of
// past usage can decide between them.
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

func TestSlotsTakenInAnIdleFleetCauseNoDebt(t *testing.T) {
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

// The flood takes most of its slots while no other tenant waits. The team takes all of its slots
// while the flood waits.
func TestLightTenantDoesNotFallBehindAFlood(t *testing.T) {
	f := newFleet(8)
	f.add(30, client{tenant: "flood", weight: 1, answer: time.Second})
	f.add(1, client{tenant: "team", weight: 1, answer: 5 * time.Second})
	f.run(10 * time.Minute)
	if f.longestWait["team"] > 1 {
		t.Errorf("the team waited for %d slots", f.longestWait["team"])
	}
}

// debt returns by how many slot-seconds a tenant of class 0 is ahead of the clock of the group "g".
func (l *List) debt(tenant string) float64 {
	c := &l.groups["g"].class[0]
	if a := c.accounts[tenant]; a != nil {
		return max(a.tag-c.clock, 0)
	}
	return 0
}

// newDebtor returns a list in which "job" and "team" wait, and the job holds one charged slot.
func newDebtor() *List {
	l := New(100, 100, time.Hour)
	l.wait("job", 0)
	l.wait("job", 0)
	l.wait("team", 0)
	l.Admit(l.first("g", start), start)
	return l
}

// A peer's report misses an admission that is in flight, and its next report includes it.
func TestCorrectedCountOfSlotsStaysCharged(t *testing.T) {
	l := newDebtor()
	l.AddHeld("g", "job", -1, start)
	l.AddHeld("g", "job", 1, start)
	l.AddHeld("g", "team", 1, start) // taken without a wait, and reported late
	for tenant, want := range map[string]float64{"job": 10, "team": 0} {
		l.AddHeld("g", tenant, -1, start.Add(10*time.Second))
		if got := l.debt(tenant); got != want {
			t.Errorf("the %s owes %v slot-seconds, want %v", tenant, got, want)
		}
	}
}

func TestLateReportOfSlotsOfAnIdleFleetMakesNoDebt(t *testing.T) {
	l := newDebtor()
	l.AddHeld("g", "job", 5, start)
	l.AddHeld("g", "job", -6, start.Add(10*time.Second))
	if got := l.debt("job"); got != 10 {
		t.Errorf("after one charged turn of 10 s, the job owes %v slot-seconds", got)
	}
}

func TestAdmissionWithoutACompetitorCausesNoDebt(t *testing.T) {
	l := New(10, 10, time.Hour)
	l.wait("job", 0)
	l.wait("job", 0)
	l.Admit(l.first("g", start), start)
	if got := l.debt("job"); got != 0 {
		t.Errorf("the job owes %v slot-seconds", got)
	}
}

func TestAdmissionWithinAReserveDoesNotReduceDebt(t *testing.T) {
	l, now := newDebtor(), start.Add(10*time.Second)
	l.AddHeld("g", "job", -1, now)
	next := l.firstOfEachClass("g", now, func(string) []Reserves {
		return []Reserves{{Slots: 4, Free: 1, Percent: map[string]float64{"job": 25}}}
	})
	l.Admit(next[0], now)
	if got := l.debt("job"); got != 10 {
		t.Errorf("the job owes %v slot-seconds, want 10", got)
	}
}

func TestDebtsOutlastOnlyAMomentWithoutWaiters(t *testing.T) {
	for pause, want := range map[time.Duration]float64{time.Millisecond: 10, time.Minute: 0} {
		l, now := newDebtor(), start.Add(10*time.Second)
		l.AddHeld("g", "other", 1, now)
		l.AddHeld("g", "job", -1, now)
		for _, e := range l.Entries("p") {
			l.Drop(e)
		}
		l.arrive(&Entry{Pool: "q", Group: "g", Tenant: "job", Weight: 1}, now.Add(pause))
		if got := l.debt("job"); got != want {
			t.Errorf("after %v the job owes %v slot-seconds, want %v", pause, got, want)
		}
	}
}
