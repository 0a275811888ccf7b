package waitlist

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvca/cmd/kvca/test/simtest/longtest"
)

const testMaxWait = 30 * time.Second

// fullPool never has room.
const fullPool = "full"

// client sends its next request as soon as the last one has ended.
type client struct {
	tenant, pool string
	class        int
	weight       float64
	answer       time.Duration // the mean response time
}

// request is a client's request, waiting or in a slot.
type request struct {
	client
	entry       *Entry
	freedBefore int // fleet.freed at its arrival
	ends        time.Time
}

// fleet simulates clients against the slots of one group. No request times out.
type fleet struct {
	list     *List
	slots    int
	reserves map[string]float64
	rand     *rand.Rand
	now      time.Time
	running  []*request
	freed    int

	// These figures are by tenant: its slot-seconds, the most slots that it held at once, its
	// admissions, and the most slots that became free while one of its requests waited.
	seconds                  map[string]float64
	most, turns, longestWait map[string]int
}

func newFleet(slots int) *fleet {
	f := &fleet{list: New(manyWaiters, math.MaxInt64, testMaxWait), slots: slots, rand: rand.New(rand.NewPCG(1, 1)), now: start}
	f.resetFigures()
	return f
}

func (f *fleet) resetFigures() {
	f.seconds = make(map[string]float64)
	f.most, f.turns, f.longestWait = make(map[string]int), make(map[string]int), make(map[string]int)
}

func (f *fleet) add(n int, c client) {
	for range n {
		r := &request{client: c, freedBefore: f.freed}
		r.entry = &Entry{Pool: c.pool, Group: "g", Tenant: c.tenant, Class: c.class, Weight: c.weight, Timed: true, Owner: r}
		f.list.arrive(r.entry, f.now)
	}
	f.fill()
}

func (f *fleet) fill() {
	for len(f.running) < f.slots {
		next := f.list.firstOfEachClass("g", f.now, func(string) []Reserves {
			return []Reserves{{Slots: f.slots, Free: f.slots - len(f.running), Percent: f.reserves}}
		})
		next = slices.DeleteFunc(next, func(e *Entry) bool { return e.Pool == fullPool })
		if len(next) == 0 {
			return
		}
		f.list.Admit(next[0], f.now)
		r := next[0].Owner.(*request)
		r.ends = f.now.Add(time.Duration(float64(r.answer) * (0.8 + 0.4*f.rand.Float64())))
		f.running = append(f.running, r)
		f.turns[r.tenant]++
		f.most[r.tenant] = max(f.most[r.tenant], f.list.Held("g", r.tenant))
		f.longestWait[r.tenant] = max(f.longestWait[r.tenant], f.freed-r.freedBefore)
	}
}

func (f *fleet) run(d time.Duration) {
	for end := f.now.Add(d); f.now.Before(end); {
		next := slices.MinFunc(f.running, func(a, b *request) int { return a.ends.Compare(b.ends) })
		for _, r := range f.running {
			f.seconds[r.tenant] += next.ends.Sub(f.now).Seconds()
		}
		f.now = next.ends
		f.running = slices.DeleteFunc(f.running, func(r *request) bool { return r == next })
		f.list.AddHeld("g", next.tenant, -1, f.now)
		f.freed++
		f.fill()
		f.add(1, next.client)
	}
}

// share returns a tenant's fraction of all tenants' slot time.
func (f *fleet) share(tenant string) float64 {
	sum := 0.0
	for _, seconds := range f.seconds {
		sum += seconds
	}
	return f.seconds[tenant] / sum
}

func (f *fleet) wantShare(t rapid.TB, tenant string, want float64) {
	t.Helper()
	if got := f.share(tenant); math.Abs(got-want) > want/10 {
		t.Errorf("%s had %.3f of the slots' time, want %.3f", tenant, got, want)
	}
}

func TestWeightsShareTheTimeOfSlots(t *testing.T) {
	longtest.SkipIfShort(t)
	rapid.Check(t, func(t *rapid.T) {
		f := newFleet(rapid.SampledFrom([]int{1, 2, 3, 8}).Draw(t, "slots"))
		weights := rapid.SliceOfN(rapid.Float64Range(1, 4), 2, 3).Draw(t, "weights")
		sum := 0.0
		for i, weight := range weights {
			answer := rapid.SampledFrom([]time.Duration{time.Second, 8 * time.Second}).Draw(t, "answer")
			f.add(f.slots+2, client{tenant: fmt.Sprint(i), weight: weight, answer: answer})
			sum += weight
		}
		f.run(10 * time.Second) // skips the start, when the first tenant found the fleet idle
		f.resetFigures()
		f.run(20 * time.Minute / time.Duration(f.slots))
		for i, weight := range weights {
			f.wantShare(t, fmt.Sprint(i), weight/sum)
		}
	})
}

// If shares were right only on average, each tenant would stall for as long as the other's
// responses last.
func TestTenantsHoldTheirSharesAtTheSameTime(t *testing.T) {
	f := newFleet(20)
	f.add(60, client{tenant: "agents", weight: 1, answer: 16 * time.Second})
	f.add(60, client{tenant: "chat", weight: 1, answer: 8 * time.Second})
	f.run(2 * time.Minute)
	f.resetFigures()
	f.run(10 * time.Minute)
	if f.most["agents"] > 11 || f.most["chat"] > 11 {
		t.Errorf("held at most %v of 20 slots, want about 10 each", f.most)
	}
}

func TestIdleTenantAccumulatesNoCredit(t *testing.T) {
	f := newFleet(4)
	f.add(20, client{tenant: "early", weight: 1, answer: time.Second})
	f.run(time.Hour)
	f.resetFigures()
	f.add(20, client{tenant: "late", weight: 1, answer: time.Second})
	f.run(20 * time.Second)
	f.wantShare(t, "early", 0.5)
}

func TestHoursOfStreamsAreNotHeldAgainstATenantForHours(t *testing.T) {
	f := newFleet(4)
	f.add(3, client{tenant: "streams", weight: 1, answer: 2 * time.Hour})
	f.add(20, client{tenant: "chat", weight: 1, answer: time.Second})
	f.add(20, client{tenant: "streams", weight: 1, answer: time.Second})
	f.run(time.Hour)
	for _, r := range f.running {
		r.answer, r.ends = time.Second, f.now
	}
	f.run(2 * minMemory)
	f.resetFigures()
	f.run(time.Minute)
	f.wantShare(t, "streams", 0.5)
}

func TestPoolsOfAGroupShareByWeight(t *testing.T) {
	f := newFleet(8)
	f.add(100, client{tenant: "job", pool: "base", weight: 1, answer: 8 * time.Second})
	f.add(10, client{tenant: "team", pool: "adapter", weight: 3, answer: time.Second})
	f.run(10 * time.Minute)
	f.wantShare(t, "team", 0.75)
}

func TestHigherPriorityWaitsForTwoSlotsAtMostUnderAFlood(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, slots := range []int{1, 4, 16} {
		f := newFleet(slots)
		for class := 5; class < Classes; class++ {
			f.add(50*slots, client{tenant: fmt.Sprint(class), class: class, weight: 1, answer: time.Second})
		}
		f.add(1, client{tenant: "team", class: 1, weight: 1, answer: time.Second})
		f.run(5 * testMaxWait)
		if f.longestWait["team"] > 2 || f.turns["team"] < 30 {
			t.Errorf("%d slots: the team had %d turns, and waited for up to %d slots", slots, f.turns["team"], f.longestWait["team"])
		}
	}
}

func TestOldRequestsGetASmallShare(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	for _, slots := range []int{1, 4, 20} {
		for _, pool := range []string{"", "another"} {
			for _, answer := range []time.Duration{time.Second / 8, time.Second, 8 * time.Second} {
				f := newFleet(slots)
				f.add(3*slots, client{tenant: "team", class: 1, weight: 1, answer: time.Second})
				f.add(10*slots, client{tenant: "job", pool: pool, class: 5, weight: 1, answer: answer})
				f.add(1, client{tenant: "last", pool: pool, class: 9, weight: 1, answer: answer})
				f.run(testMaxWait/2 - 2*time.Second)
				if f.turns["job"]+f.turns["last"] > 0 {
					t.Fatalf("turns %v before any request was old", f.turns)
				}
				f.run(20 * testMaxWait)
				old := f.turns["job"] + f.turns["last"]
				if f.share("team") < 0.88 || 9*old > f.turns["team"] || f.turns["job"] < 3 || f.turns["last"] < 3 {
					t.Errorf("%d slots, pool %q, answers of %v: turns %v, and %.2f of the time for the team", slots, pool, answer, f.turns, f.share("team"))
				}
			}
		}
	}
}

func TestReservesStayFreeAndAllOtherSlotsAreUsed(t *testing.T) {
	for name, c := range map[string]struct {
		slots    int
		reserves map[string]float64
		ofJob    int
	}{
		"a quarter":                  {8, map[string]float64{"team": 25}, 6},
		"rounded up":                 {10, map[string]float64{"team": 11}, 8},
		"exact":                      {375, map[string]float64{"team": 8.8}, 342},
		"two tenants":                {10, map[string]float64{"team": 20, "other": 30}, 5},
		"a quarter of six":           {6, map[string]float64{"team": 25}, 4},
		"rounded up together":        {16, map[string]float64{"team": 1, "a": 1, "b": 1, "c": 1, "d": 1, "e": 1, "f": 1}, 14},
		"the job's own":              {8, map[string]float64{"job": 50, "team": 25}, 6},
		"one slot is never reserved": {2, map[string]float64{"team": 10, "other": 10}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFleet(c.slots)
			f.reserves = c.reserves
			f.add(c.slots+2, client{tenant: "job", weight: 1, answer: 30 * time.Second})
			f.add(1, client{tenant: "team", class: 9, weight: 1, answer: time.Second})
			f.run(2 * time.Minute)
			if f.most["job"] != c.ofJob || f.list.Held("g", "job") != c.ofJob || f.longestWait["team"] != 0 || f.turns["team"] < 100 {
				t.Errorf("held at most %v, turns %v, waited for %v slots", f.most, f.turns, f.longestWait)
			}
		})
	}
}

func TestTenantWithAReserveCompetesForTheOtherSlots(t *testing.T) {
	f := newFleet(8)
	f.reserves = map[string]float64{"team": 25}
	f.add(30, client{tenant: "team", weight: 1, answer: time.Second})
	if f.most["team"] != 8 {
		t.Errorf("alone it holds %d slots, want all", f.most["team"])
	}
	f.add(30, client{tenant: "job", weight: 1, answer: 8 * time.Second})
	f.run(10 * time.Minute)
	f.wantShare(t, "team", 0.5)
}

// A request that is pinned to one backend may find a free slot there while other backends are above
// their share. Once the team's responses end, it would be holding a slot of the team's reserve.
func TestNoOtherTenantEntersAFullModelWhoseReserveIsInUse(t *testing.T) {
	l := New(10, 10, testMaxWait)
	l.AddHeld("g", "team", 4, start)
	l.arrive(&Entry{Pool: "one backend", Group: "g", Tenant: "job", Weight: 1}, start)
	for free, want := range []int{0, 1} {
		reserves := func(string) []Reserves {
			return []Reserves{{Slots: 8, Free: free, Percent: map[string]float64{"team": 50}}}
		}
		if got := len(l.firstOfEachClass("g", start, reserves)); got != want {
			t.Errorf("%d candidates at %d free slots, want %d", got, free, want)
		}
	}
}
