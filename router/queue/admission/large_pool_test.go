package admission

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
	"kvca/state/queuemsg"
)

// largeFleet is a fakeFleet with a ChangeLog. all is the pool with every engine.
type largeFleet struct {
	*fakeFleet
	all     string
	changed []uint64
	isLost  bool
}

// newLargeFleet returns the given number of engines, all without capacity for the lowest priority.
func newLargeFleet(t *testing.T, engines int) *largeFleet {
	f := &largeFleet{fakeFleet: newFleet(t, make([]int64, engines)...)}
	f.scheduler.Fleet = f
	for i := range engines {
		f.all += string('a' + rune(i))
	}
	return f
}

func (f *largeFleet) AppendEngines(to []Engine, pool string) ([]Engine, bool) {
	return f.fakeFleet.AppendEngines(to, strings.Replace(pool, "*", f.all, 1))
}

func (f *largeFleet) AppendChanged(to []uint64) ([]uint64, bool) {
	defer func() { f.changed, f.isLost = nil, false }()
	return append(to, f.changed...), !f.isLost
}

func (f *largeFleet) ReadEngine(_ string, key uint64) (Engine, bool) {
	return *f.engines[rune(key)], true
}

func (f *largeFleet) free(key rune, free int64) {
	f.setFree(key, free)
	f.changed = append(f.changed, uint64(key))
}

// book settles admissions whose requests have filled their engines.
func (f *largeFleet) book(admitted []Admission) {
	for _, a := range admitted {
		for _, e := range a.Grant {
			f.free(rune(e.Key), 0)
		}
		f.scheduler.Pending.Settle(a.ID)
	}
}

func ofTenant(name string) func(*Waiter) { return func(w *Waiter) { w.Tenant = name } }

func TestWorkForAnAdmissionIsTheSameInAnyLargePool(t *testing.T) {
	workOn := func(engines int) Work {
		f := newLargeFleet(t, engines)
		for i := range 10 * engines {
			f.add(fmt.Sprint(i), "*", 100, withHome(uint64('a'+i%engines), time.Minute))
		}
		f.expect("")
		f.scheduler.Work = Work{}
		for i := engines - 20; i < engines; i++ {
			f.free('a'+rune(i), 100)
			f.book(f.expect(fmt.Sprintf("%d:%c", i, 'a'+rune(i))))
		}
		return f.scheduler.Work
	}
	if few, many := workOn(64), workOn(1024); few != many || many.EnginesRead > 2*20 {
		t.Errorf("20 admissions take %+v on 64 engines and %+v on 1,024, want the same, and two readings each", few, many)
	}
}

func TestGrantInALargePoolHasTheHomesAndTheEmptiestEngines(t *testing.T) {
	f := newLargeFleet(t, 40)
	for i := range 26 {
		f.free('a'+rune(i), int64(100+i))
	}
	f.add("one", "*", 100, withHome('c', 0))
	f.expect("one:cstuvwxyz")
}

func TestCapacityMissingFromTheChangeLogIsFoundSoon(t *testing.T) {
	for name, reveal := range map[string]func(*largeFleet){
		"with time":           func(f *largeFleet) { f.advance(maxReadingAge) },
		"if the log has gaps": func(f *largeFleet) { f.isLost = true },
	} {
		t.Run(name, func(t *testing.T) {
			f := newLargeFleet(t, 40)
			f.add("one", "*", 100)
			f.expect("")
			f.setFree('k', 100)
			f.expect("")
			reveal(f)
			f.expect("one:k")
		})
	}
}

func TestUnusedGrantReleasesItsCapacityInALargePool(t *testing.T) {
	f := newLargeFleet(t, 40)
	f.free('k', 100)
	f.add("one", "*", 100)
	f.add("two", "*", 100)
	a := f.expect("one:k")[0]
	f.free('k', 100) // a new reading must not drop the pending grant
	f.expect("")
	f.scheduler.Pending.Settle(a.ID)
	f.expect("two:k")
}

func TestParkedWaiterKeepsLaterOnesOffItsHomeInAllPools(t *testing.T) {
	f := newLargeFleet(t, 40)
	f.free('k', 200)
	parked := f.add("parked", "*", 500, withHome('k', time.Minute))
	f.expect("")
	f.add("small", "*", 100)
	f.add("pinned", "k", 100)
	f.add("chat", "k", 10, func(w *Waiter) { w.Class, w.Demand.Need.Priority = 1, room.First })
	f.expect("chat:k")
	f.scheduler.Drop(parked)
	f.expect("small:k")
}

func TestEarlierWaiterOfAnotherTenantGetsTheHomeOfAParkedOne(t *testing.T) {
	f := newLargeFleet(t, 40)
	f.scheduler.List.AddHeld("group", "team", 100, f.now)
	f.add("parked", "*", 100, withHome('k', time.Minute))
	f.expect("")
	f.add("due", "*", 300, ofTenant("other"))
	f.add("large", "*", 250, withHome('k', time.Minute))
	for _, free := range []int64{100, 200} { // the parked waiter fits, but must not starve the larger one
		f.free('k', free)
		f.expect("")
	}
	f.free('k', 300)
	f.book(f.expect("due:k"))
	f.free('k', 100)
	f.expect("parked:k")
}

func TestWaiterThatBlocksAnEngineKeepsItFromThoseThatWouldPark(t *testing.T) {
	f := newLargeFleet(t, 40)
	f.free('k', 200)
	f.free('l', 50)
	f.add("large", "*", 500)
	f.add("follow-up", "*", 900, withHome('k', time.Minute))
	f.expect("")
	f.free('k', 500)
	f.expect("large:k")
}

func TestParkedWaiterTakesIdleRoomOnceItHasWaitedForWhatItsHomeSaves(t *testing.T) {
	f := newLargeFleet(t, 40)
	f.free('b', 100)
	f.add("one", "*", 100, withHome('k', 5*time.Second))
	f.expect("")
	f.advance(4 * time.Second)
	f.expect("")
	f.advance(time.Second)
	f.expect("one:b")
}

func TestParkedWaiterLeavesItsHomeAfterItsClassAndBeforeALaterOne(t *testing.T) {
	f := newLargeFleet(t, 40)
	f.free('b', 100)
	f.add("parked", "*", 100, withHome('k', time.Second/2))
	f.add("later", "*", 100, func(w *Waiter) { w.Class = 9 })
	f.add("new", "*", 100)
	f.book(f.expect("new:b"))
	f.add("parks now", "*", 100, withHome('l', time.Second/2))
	f.free('b', 200)
	f.expect("parked:b parks now:b")
}

func TestParkedWaiterReturnsToItsPlace(t *testing.T) {
	for name, change := range map[string]func(*largeFleet){
		"after the longest wait": func(f *largeFleet) { f.advance(homeWaitFactor * 2 * time.Second) },
		"if its home goes down":  func(f *largeFleet) { f.all, f.isLost = strings.Replace(f.all, "k", "", 1), true },
	} {
		t.Run(name, func(t *testing.T) {
			f := newLargeFleet(t, 40)
			f.add("parked", "*", 100, withHome('k', 2*time.Second))
			f.add("new", "*", 100)
			f.expect("")
			change(f)
			f.free('b', 100)
			f.expect("parked:b")
		})
	}
}

func TestMissesBlockALargePoolForOtherPoolsToo(t *testing.T) {
	for misses, want := range map[int]string{maxMisses - 1: "small:z", maxMisses: ""} {
		f := newLargeFleet(t, 40)
		for key := range f.engines {
			f.free(key, 200)
		}
		for range misses {
			f.add("large", "*", 500)
		}
		f.add("small", "z", 100)
		f.expect(want)
	}
}

func TestSplitRequestFindsAMatchingPairInALargePool(t *testing.T) {
	f := newLargeFleet(t, 60)
	for key, e := range f.engines {
		e.Role = []Role{Decode, Prefill}[key%2]
		e.Transfer = "other"
		if e.Role == Prefill {
			f.free(key, 900)
		}
	}
	f.engines['b'].Transfer, f.engines['c'].Transfer = "", ""
	f.free('b', 100)
	f.free('c', 100)
	f.add("one", "*", 100, maySplit)
	if g := f.scheduler.Schedule("group", f.now, nil)[0].Grant; !g.Has('b') || !g.Has('c') {
		t.Errorf("the grant has %q, want b and c among its engines", keysOf(g))
	}
}

func TestEngineWithMuchPrefillTakesASplitRequestInALargePool(t *testing.T) {
	f := newLargeFleet(t, 40)
	busy := f.engines['b']
	busy.Role, busy.Prefill, busy.PrefillRate = Either, 300, 1000
	f.engines['c'].Role = Prefill
	f.free('b', 500)
	f.free('c', 500)
	f.add("one", "*", 100, maySplit)
	f.expect("one:bc")
}

func TestReservedEnginesHideNoOthersInALargePool(t *testing.T) {
	f := newLargeFleet(t, 40)
	reserve := waitlist.Reserves{Nested: true, Slots: 10, Free: 5, Percent: map[string]float64{"tuning": 50}}
	for key := 'a'; key < 'z'; key++ {
		f.free(key, 900)
		reserve.Engines = append(reserve.Engines, uint64(key))
	}
	f.reserves = []waitlist.Reserves{reserve}
	f.free('z', 100)
	f.add("one", "*", 100)
	f.expect("one:z")
}

func TestHeadroomSlotsAreLentOnlyIfTheWholePoolHasSpareOnes(t *testing.T) {
	for overdrawn, want := range map[int]int{0: 1, 25: 0} {
		f := newLargeFleet(t, 40)
		for key, e := range f.engines {
			e.Slots, e.Sequences = 10, 7
			if int(key-'a') < overdrawn {
				e.Sequences = 9
			}
			f.free(key, 900)
		}
		f.add("choices", "*", 100, func(w *Waiter) { w.Demand.Need.Sequences = 2 })
		if got := len(f.scheduler.Schedule("group", f.now, nil)); got != want {
			t.Errorf("%d engines use their headroom: admitted %d, want %d", overdrawn, got, want)
		}
	}
}

func TestScheduleStopsAtMaxAdmissions(t *testing.T) {
	f := newFleet(t, 900)
	f.scheduler.MaxAdmissions = 2
	for _, name := range []string{"one", "two", "three"} {
		f.add(name, "a", 100)
	}
	f.expect("one:a two:a")
	f.expect("three:a")
}

func TestUnusedPoolsAndEnginesAreForgotten(t *testing.T) {
	f := newLargeFleet(t, 40)
	w := f.add("one", "*", 100)
	f.expect("")
	f.scheduler.Drop(w)
	for range 40 {
		f.advance(100 * time.Millisecond)
		f.expect("")
	}
	if r := &f.scheduler.readings; len(r.pools)+len(r.large)+len(r.engines) > 0 {
		t.Errorf("%d pools and %d engines are left", len(r.pools), len(r.engines))
	}
}

func TestLargePoolGrantsOnlyRoomThatExistsAndLeavesNoneIdle(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		f, waiting := newLargeFleet(t, 34), map[*Waiter]bool{}
		engine := rapid.Custom(func(r *rapid.T) rune { return 'a' + rapid.Int32Range(0, 33).Draw(r, "engine") })
		schedule := func() {
			for _, a := range f.scheduler.Schedule("group", f.now, nil) {
				delete(waiting, a.Waiter)
				room := slices.IndexFunc(a.Grant, func(e queuemsg.GrantedEngine) bool { return f.engines[rune(e.Key)].Prompts <= usable-100 })
				if room < 0 {
					r.Fatalf("no engine of the grant %q has room", keysOf(a.Grant))
				}
				key := rune(a.Grant[room].Key)
				f.free(key, usable-f.engines[key].Prompts-100)
				f.scheduler.Pending.Settle(a.ID)
			}
		}
		f.scheduler.MaxAdmissions = 1
		r.Repeat(map[string]func(*rapid.T){
			"arrive": func(r *rapid.T) {
				w := f.add("", "*", 100, ofTenant(rapid.SampledFrom([]string{"x", "y"}).Draw(r, "tenant")), func(w *Waiter) {
					w.Class = rapid.IntRange(5, 6).Draw(r, "class")
					home := queuemsg.Home{Key: uint64(engine.Draw(r, "home")), Prefill: 100, Saves: time.Duration(rapid.IntRange(0, 3).Draw(r, "saves")) * time.Second}
					w.Demand.Homes = []queuemsg.Home{home}
				})
				waiting[w] = true
			},
			"end":  func(r *rapid.T) { f.free(engine.Draw(r, "freed"), 100) },
			"wait": func(r *rapid.T) { f.advance(time.Duration(rapid.IntRange(1, 1500).Draw(r, "ms")) * time.Millisecond) },
			"":     func(*rapid.T) { schedule() },
		})
		for range len(waiting) + 3 {
			f.advance(3 * time.Second)
			schedule()
		}
		for key, e := range f.engines {
			if len(waiting) > 0 && e.Prompts <= usable-100 {
				r.Fatalf("%d requests wait beside the room on %c", len(waiting), key)
			}
		}
	})
}
