package admission

import (
	"fmt"
	"testing"
	"time"

	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
	"kvca/state/queuemsg"
)

func TestGrantHasEachEngineWithRoomAndItsLimit(t *testing.T) {
	f := newFleet(t, 350, 50, 150)
	f.add("one", "cba", 100)
	a := f.expect("one:ac")[0]
	f.expectLimit(a, 'a', 1+3)
	f.expectLimit(a, 'c', 1+1)
}

func TestGrantWithoutChoiceIsLimitedOnlyByBackends(t *testing.T) {
	f := newFleet(t, 150)
	f.engines['a'].Slots = 64
	f.add("one", "a", 100)
	f.expectLimit(f.expect("one:a")[0], 'a', 64)
}

func TestPoolWithoutLimitNeedsNoGrant(t *testing.T) {
	f := newFleet(t)
	f.add("one", "", 100)
	f.expect("one:")
}

func TestPausedPoolIsLeftOut(t *testing.T) {
	f := newFleet(t, 500)
	f.add("one", "a", 100)
	f.scheduler.Schedule("group", f.now, func(string) bool { return true })
	f.expect("one:a")
}

func TestScheduleReadsAPoolOnce(t *testing.T) {
	f := newFleet(t, 500, 500)
	f.add("one", "ab", 100)
	f.add("two", "ab", 100)
	f.expect("one:ab two:ab")
	if f.readings != 2 {
		t.Errorf("%d readings of 2 engines", f.readings)
	}
}

func TestNumericLimitCountsOnlyOwnAndForeignRequests(t *testing.T) {
	f := newFleet(t, 0)
	f.engines['a'] = &Engine{Key: 'a', HasSlotsOnly: true, Requests: 1, Engine: room.Engine{Slots: 4, Foreign: 1}}
	for _, name := range []string{"one", "two", "three"} {
		f.add(name, "a", 5000)
	}
	f.expectLimit(f.expect("one:a two:a")[1], 'a', 3)
}

func TestLargeWaiterBlocksOnlyTheEmptiestEngine(t *testing.T) {
	f := newFleet(t, 200, 400, 300)
	f.add("large", "abc", 500)
	f.add("small", "abc", 100)
	f.expect("small:ac")
	f.setFree('b', 550)
	f.expect("large:b")
}

func TestBlockedEngineIsClosedToOtherPools(t *testing.T) {
	f := newFleet(t, 400, 200)
	f.add("adapter", "a", 500)
	f.add("base", "ab", 100)
	f.expect("base:b")
}

func TestBlockedEngineIsOpenToAHigherPriority(t *testing.T) {
	f := newFleet(t, 400, 200)
	f.add("large", "a", 500)
	f.add("chat", "ab", 100, func(w *Waiter) { w.Demand.Need.Priority = room.Middle })
	f.expect("chat:ab")
}

func TestBlockedEngineIsClosedToALowerPriority(t *testing.T) {
	f := newFleet(t, 200, 200)
	f.add("large", "a", 500, func(w *Waiter) { w.Demand.Need.Priority = room.Middle })
	f.add("batch", "ab", 100)
	f.expect("batch:b")
}

func TestTenantBelowItsReserveUsesTheHeadroomOfABlockedEngine(t *testing.T) {
	f := newFleet(t, 0)
	f.reserves = []waitlist.Reserves{{Slots: 100, Free: 50, Percent: map[string]float64{"reserved": 10}}}
	f.add("large", "a", 500, func(w *Waiter) { w.Class, w.Demand.Need.Priority = 1, room.Equal })
	f.add("urgent", "a", 100, func(w *Waiter) { w.Tenant, w.Units = "reserved", 1 })
	if !f.expect("urgent:a")[0].UsesHeadroom {
		t.Error("the admission does not say that it uses the headroom")
	}
}

func TestWaiterThatAReserveStopsKeepsAWiderPoolOffItsEngine(t *testing.T) {
	f := newFleet(t, 500, 500)
	f.reserves = []waitlist.Reserves{{Slots: 100, Free: 10, Percent: map[string]float64{"reserved": 10}}}
	f.unreserved = "ab"
	f.add("adapter", "a", 100, func(w *Waiter) { w.Units = 1 })
	f.add("base", "ab", 100, func(w *Waiter) { w.Tenant, w.Units = "other", 1 })
	f.expect("base:b")
}

func TestGrantIsReturnedIfAnotherEngineHasCachedThePromptMeanwhile(t *testing.T) {
	earlier := &Demand{Need: room.Need{Prompt: 1000, Prefill: 1000}}
	later := &Demand{Need: earlier.Need, Homes: []queuemsg.Home{{Key: 'a', Saves: time.Second, Prefill: 100}}}
	for key, want := range map[uint64]bool{'a': false, 'b': true} {
		if got := later.LosesHome(earlier, Grant{{Key: key}}); got != want {
			t.Errorf("a grant for engine %c is returned: %v, want %v", key, got, want)
		}
	}
}

func TestManyMissesBlockTheWholePool(t *testing.T) {
	for misses, want := range map[int]string{maxMisses - 1: "small:hi", maxMisses: ""} {
		f := newFleet(t, 200, 200, 200, 200, 200, 200, 200, 200, 200)
		for range misses {
			f.add("large", "abcdefghi", 500)
		}
		f.add("small", "hi", 100)
		f.expect(want)
	}
}

func TestPendingGrantTakesRoomUntilItIsSettled(t *testing.T) {
	f := newFleet(t, 150)
	one := f.add("one", "a", 100, func(w *Waiter) { w.AlwaysSettles = true })
	f.add("two", "a", 100)
	f.expect("one:a")
	f.advance(2 * GrantTimeout)
	f.expect("")
	f.scheduler.Pending.Settle(one.ID)
	f.expect("two:a")
}

func TestUnreportedGrantExpires(t *testing.T) {
	f := newFleet(t, 150)
	f.add("one", "a", 100)
	f.add("two", "a", 100)
	f.expect("one:a")
	f.advance(GrantTimeout - 1)
	f.expect("")
	f.advance(1)
	f.expect("two:a")
}

func TestPendingGrantCountsOnOneEngineAndLeavesTheChoice(t *testing.T) {
	f := newFleet(t, 150, 150)
	for _, name := range []string{"one", "two", "three"} {
		f.add(name, "ab", 100)
	}
	f.expect("one:ab two:ab")
}

func TestUnsizedRequestCountsLikeTheWaiter(t *testing.T) {
	f := newFleet(t, 150, 150)
	f.engines['a'].Unsized = 1
	f.add("one", "ab", 100)
	f.expect("one:b")
}

func TestEngineThatFailsWhenFullGetsOneGrantAtATime(t *testing.T) {
	f := newFleet(t, 900)
	f.engines['a'].FailsWhenFull = true
	one := f.add("one", "a", 100)
	f.add("two", "a", 100)
	f.expectLimit(f.expect("one:a")[0], 'a', 2)
	f.scheduler.Pending.Settle(one.ID)
	f.expect("two:a")
}

type runningPrefix uint64

func (p runningPrefix) Runs(hash uint64) bool { return uint64(p) == hash }

func TestRunningPrefixNeedsNoMemory(t *testing.T) {
	f := newFleet(t, 150, 150)
	f.engines['a'].Prefixes, f.engines['b'].Prefixes = runningPrefix(1), runningPrefix(2)
	f.add("one", "ab", 500, func(w *Waiter) { w.Demand.Prefixes = []queuemsg.Prefix{{Hash: 2, Bytes: 400}} })
	f.expect("one:b")
}

func TestOnlyACachedPromptJoinsAFullEnginesQueueWhateverItsMemory(t *testing.T) {
	for _, priority := range []room.Priority{room.Equal, room.First} {
		for prefill, want := range map[int64]string{20: "one:a two:a", 5: "one:ab two:ab"} {
			f := newFleet(t, 900, -300)
			short := func(w *Waiter) {
				w.Demand.Need = room.Need{Prompt: 100, Length: 20, Prefill: prefill, Priority: priority}
			}
			for _, name := range []string{"one", "two", "rival"} {
				f.add(name, "ab", 0, short)
			}
			admitted := f.scheduler.Schedule("group", f.now, nil)
			if got := fmt.Sprint("one:", keysOf(admitted[0].Grant), " two:", keysOf(admitted[1].Grant)); got != want {
				t.Errorf("priority %d, %d of 20 bytes to compute: admitted %q, want %q", priority, prefill, got, want)
			}
		}
	}
}

func TestShortPromptIsWorthNoReviewWhateverItsMemory(t *testing.T) {
	if d := (Demand{Need: room.Need{Prompt: 20_000, Length: 1000, Prefill: 1000}}); d.IsWorthReview() {
		t.Errorf("%+v is worth a review", d.Need)
	}
}

func TestSplitRequestNeedsRoomOnAMatchingPrefillEngine(t *testing.T) {
	f := newFleet(t, 900, 0, 900)
	f.engines['a'].Role, f.engines['b'].Role, f.engines['c'].Role = Decode, Prefill, Prefill
	f.engines['c'].Transfer = "other"
	f.add("one", "abc", 100, maySplit)
	f.add("two", "abc", 100, maySplit)
	f.expect("")
	f.setFree('b', 150)
	f.setFree('c', 0)
	f.expect("one:ab")
}

func TestLargeWaiterBlocksAPrefillEngineToo(t *testing.T) {
	f := newFleet(t, 900, 900, 300)
	f.engines['a'].Role, f.engines['b'].Role, f.engines['c'].Role = Decode, Decode, Prefill
	f.add("large", "abc", 500, maySplit)
	f.add("small", "abc", 100, maySplit)
	f.expect("")
}

func TestUnsplitEngineServesWithoutAPrefillEngine(t *testing.T) {
	f := newFleet(t, 900, 150)
	f.engines['b'].Role = Prefill
	f.add("unsplit", "ab", 100)
	f.add("large", "ab", 500, maySplit)
	f.expect("unsplit:a large:a")
}

func TestEngineIsLeftOutIfAllItsRoomIsReserved(t *testing.T) {
	for _, c := range []struct {
		pool string
		free int
		want string
	}{{"ab", 5, "one:b"}, {"ab", 6, "one:ab"}, {"a", 5, "one:a"}} {
		f := newFleet(t, 500, 500)
		f.reserves = []waitlist.Reserves{{Nested: true, Engines: []uint64{'a'}, Slots: 10, Free: c.free, Percent: map[string]float64{"tuning": 50}}}
		f.add("one", c.pool, 100)
		f.expect(c.want)
	}
}

func TestWaitersWithoutADemandAreAdmittedByCount(t *testing.T) {
	f := newFleet(t)
	for _, name := range []string{"one", "two", "three"} {
		f.add(name, "places", 0, func(w *Waiter) {
			w.Demand = nil
			w.Room = func() int { return 2 }
		})
	}
	f.expect("one: two:")
}

func TestWaiterForAHomeBlocksItAndThenGetsOnlyIt(t *testing.T) {
	f := newFleet(t, 150, 900)
	f.add("follow-up", "ab", 300, withHome('a', 5*time.Second))
	f.add("new", "ab", 100)
	f.expect("new:b")
	f.setFree('a', 350)
	f.expect("follow-up:a")
}

func TestWaitForAHomeEndsIfAnotherEngineIsIdle(t *testing.T) {
	// A home is an engine that has the prompt cached. The wait for it ends after the time that the
	// home saves, or after half of the request's remaining time.
	for left, longest := range map[time.Duration]time.Duration{time.Hour: 5 * time.Second, 4 * time.Second: 2 * time.Second} {
		f := newFleet(t, 0, 900)
		f.add("follow-up", "ab", 300, withHome('a', 5*time.Second), func(w *Waiter) { w.GivesUp = f.now.Add(left) })
		f.expect("")
		f.advance(longest - 1)
		f.expect("")
		f.advance(1)
		f.expect("follow-up:b")
	}
}

func TestWaitForAHomeIsLongerWhileOthersUseTheRoom(t *testing.T) {
	f := newFleet(t, 0, 150)
	f.add("follow-up", "ab", 100, withHome('a', time.Second))
	for _, name := range []string{"one", "two", "three"} {
		f.add(name, "ab", 100)
	}
	f.expect("one:b")
	f.advance((homeWaitFactor - 1) * time.Second)
	f.expect("two:b")
	f.advance(time.Second)
	f.expect("follow-up:b")
}

func TestWaiterLeavesItsHomeBeforeALaterClassGoes(t *testing.T) {
	f := newFleet(t, 0, 150)
	f.add("follow-up", "ab", 100, withHome('a', time.Second/2))
	f.add("batch", "ab", 100, func(w *Waiter) { w.Class = 9 })
	f.expect("follow-up:b")
}

func TestHomeHasOnlyAsManyWaitersAsItIsWorth(t *testing.T) {
	f := newFleet(t, 0, 900)
	for _, name := range []string{"one", "two", "three"} {
		f.add(name, "ab", 100, withHome('a', 2500*time.Millisecond))
	}
	f.expect("three:b")
}

func TestSecondHomeWithRoomSavesTheWait(t *testing.T) {
	f := newFleet(t, 0, 900)
	f.add("follow-up", "ab", 100, withHome('a', 5*time.Second), withHome('b', 4500*time.Millisecond))
	f.expect("follow-up:b")
}

func TestGrantAloneReturnsAHomeThatIsWorthTheWait(t *testing.T) {
	for saves, isWorth := range map[time.Duration]bool{time.Second / 2: false, 2 * time.Second: true} {
		engines, _ := newFleet(t, 0, 900).AppendEngines(nil, "ab")
		d := &Demand{Need: room.Need{Prompt: 100, Priority: room.Last}, Homes: []queuemsg.Home{{Key: 'a', Saves: saves}}}
		if g, home := GrantAlone(d, engines); keysOf(g) != "b" || (home != nil) != isWorth {
			t.Errorf("with a home that saves %v: granted %q, awaited %v", saves, keysOf(g), home)
		}
	}
}

func TestOnlyAWaiterWithoutRivalsMayQueueInAFullEngine(t *testing.T) {
	f := newFleet(t, -250, 900)
	for _, name := range []string{"one", "last"} {
		f.add(name, "ab", 100, func(w *Waiter) { w.Demand.Need.Priority = room.Equal })
	}
	f.expect("one:b last:ab")
}

func TestLoneTenantsAgentsMayQueueAnywhereWhileAnEngineHasRoom(t *testing.T) {
	for free, want := range map[int64]string{900: "one:ab last:ab", -5000: ""} {
		f := newFleet(t, -5000, free)
		for _, name := range []string{"one", "last"} {
			f.add(name, "ab", 100, func(w *Waiter) { w.Demand.Need.Priority, w.Demand.Need.IsAgent = room.Alone, true })
		}
		f.expect(want)
	}
}

func TestOnlyASingleTenantsCachedAgentIsAdmittedToAFullFleet(t *testing.T) {
	for _, c := range []struct {
		priority room.Priority
		prefill  int64
		want     string
	}{{room.Alone, 10, "turn:ab"}, {room.Alone, 60, ""}, {room.Equal, 10, ""}} {
		f := newFleet(t, -5000, -5000)
		f.add("turn", "ab", 100, func(w *Waiter) {
			w.Demand.Need.Priority, w.Demand.Need.IsAgent = c.priority, true
			w.Demand.Homes = []queuemsg.Home{{Key: 'a', Prefill: c.prefill, Saves: time.Second}}
		})
		f.expect(c.want)
	}
}

// The longest wait is an hour. A newcomer leaves the queue of an overfilled engine, and then an
// agent's cached turn arrives.
func TestCachedAgentsNeedRoomForAWhileAfterAnOldWaiterHasLeft(t *testing.T) {
	for name, c := range map[string]struct {
		waited, since time.Duration
		want          string
	}{
		"it left early":    {time.Minute, 0, "turn:a"},
		"it was old":       {40 * time.Minute, 50 * time.Minute, ""},
		"that is long ago": {40 * time.Minute, 70 * time.Minute, "turn:a"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFleet(t, -5000)
			newcomer := f.add("newcomer", "a", 100, func(w *Waiter) { w.Demand.Need.Priority = room.Alone })
			f.advance(c.waited)
			f.expect("")
			f.scheduler.Drop(newcomer)
			f.advance(c.since)
			f.add("turn", "a", 100, func(w *Waiter) {
				w.Demand.Need.Priority, w.Demand.Need.IsAgent = room.Alone, true
				w.Demand.Homes = []queuemsg.Home{{Key: 'a', Prefill: 10, Saves: time.Second}}
			})
			f.expect(c.want)
		})
	}
}
