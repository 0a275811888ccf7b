package queue

import (
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/router/queue/waitlist"
)

// waitIn calls Wait in a goroutine, and returns once it blocks or ends. An admitted request
// reserves no backend.
func waitIn(t *testing.T, q *Queue, pool string, w Waiter, room Room) *pendingEnter {
	w.Admission = new(Admission)
	g := &pendingEnter{done: make(chan struct{}), admission: w.Admission}
	go func() {
		defer close(g.done)
		g.waited, g.err = q.Wait(t.Context(), pool, w, room)
	}()
	synctest.Wait()
	return g
}

func roomOf(n int) Room { return func() int { return n } }

// The waiter that is pinned to one backend is on node 1, and node 0 schedules it.
func TestArrivalPassesOnlyWaitersWithoutRoomOnAnyNode(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newQueueCluster(3, 0, time.Millisecond)
		defer s.close(t)
		for _, q := range s.nodes {
			q.SetFleet(groupsByLetter{})
		}
		waiter := waitIn(t, s.nodes[1], "p", Waiter{}, s.room)
		time.Sleep(3 * time.Millisecond)
		for _, free := range []int64{0, 1} {
			s.free.Store(free)
			for i, q := range s.nodes {
				slot, ok := q.TryLease("p-all", "", nil, roomOf(5))
				if ok != (free == 0) {
					t.Errorf("node %d, %d slots for the waiter: entered is %t", i, free, ok)
				}
				slot.Release()
			}
		}
		s.nodes[2].Freed("p-all")
		time.Sleep(3 * time.Millisecond) // less than the time to the first poll
		if waiter.waits() {
			t.Error("the end of a request in another pool has not reached the scheduler")
		}
		waiter.admission.Release()
	})
}

func TestWaitersForAFullBackendDoNotFillTheQueueForOthers(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{MaxWaiting: 1}, nil)
		q.SetFleet(groupsByLetter{})
		stuck := waitIn(t, q, "p-one", Waiter{}, roomOf(0))
		if g := waitIn(t, q, "p-all", Waiter{Class: 9}, roomOf(1)); g.waits() || g.err != nil || !stuck.waits() {
			t.Errorf("got %+v, and the first waiter %+v", g, stuck)
		}
	})
}

func TestUnbookedRequestDoesNotLetOthersPassTheWaiterForOneBackend(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		q.SetFleet(groupsByLetter{})
		var one, all fakePool
		first := waitIn(t, q, "p-one", Waiter{Class: 1}, one.room)
		q.TryLease("p-all", "", nil, roomOf(1))
		last := waitIn(t, q, "p-all", Waiter{Class: 9}, all.room)
		one.free.Store(1)
		all.free.Store(2)
		q.Freed("p-all")
		synctest.Wait()
		if first.waits() || !last.waits() {
			t.Errorf("class 1 waits: %t, class 9 waits: %t", first.waits(), last.waits())
		}
	})
}

func TestBacklogForOtherBackendsDoesNotCostATenantItsReserve(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{MaxWaiting: 2}, nil)
		q.SetFleet(fleetWithReserves{reserves: func(pool string) []waitlist.Reserves {
			return []waitlist.Reserves{{Slots: 4, Free: map[string]int{"small": 1}[pool], Percent: map[string]float64{"team": 25}}}
		}})
		for range 2 {
			waitIn(t, q, "small", Waiter{Tenant: "job"}, roomOf(1))
		}
		for range 3 {
			waitIn(t, q, "big", Waiter{Tenant: "team", Class: 9}, roomOf(0))
		}
		if g := waitIn(t, q, "small", Waiter{Tenant: "team", Class: 9}, roomOf(1)); g.waits() || g.err != nil {
			t.Errorf("got %+v", g)
		}
	})
}

func TestArrivalDoesNotPassAWaiterOfItsNodeThatHasRoom(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		q.SetFleet(groupsByLetter{})
		var one fakePool
		waitIn(t, q, "p-one", Waiter{}, one.room)
		one.free.Store(1)
		if _, ok := q.TryLease("p-all", "", nil, roomOf(1)); ok {
			t.Error("the arrival has taken the waiter's slot")
		}
	})
}
