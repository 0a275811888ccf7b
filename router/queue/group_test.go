package queue

import (
	"errors"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/router/queue/admission"
	"kvca/state/queuemsg"
)

// groupsByLetter puts the pools "p" and "p2" into one group.
type groupsByLetter struct{ NoFleet }

func (groupsByLetter) Group(pool string) string { return pool[:min(len(pool), 1)] }

func TestUnbookedRequestsHoldTheSlotsOfTheirGroup(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		q.SetFleet(groupsByLetter{})
		var f fakePool
		f.free.Store(1)
		slot, ok := q.TryLease("p2", "", nil, f.room)
		if _, second := q.TryLease("p", "", nil, f.room); !ok || second {
			t.Fatalf("entered: %t and %t, want only the first", ok, second)
		}
		if _, ok := q.TryLease("other", "", nil, f.room); !ok {
			t.Error("another group has lost a slot")
		}
		waiter := enter(t, q, &f, Waiter{})
		time.Sleep(time.Second)
		if !waiter.waits() {
			t.Fatal("a waiter has taken a slot that is held")
		}
		slot.Release()
		slot.Release()
		synctest.Wait()
		if pending, _ := q.scheduler.Pending.Count("p", "p", time.Now()); waiter.waits() || pending != 0 {
			t.Errorf("still waits: %t; %d are pending", waiter.waits(), pending)
		}
	})
}

func TestPoolsOfAGroupDoNotGiveAwayOneSlotTwice(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		q.SetFleet(groupsByLetter{})
		var f fakePool
		admitted := make(chan int, 8)
		for i := range 8 {
			go func() {
				if _, err := q.Enter(t.Context(), "p"+strconv.Itoa(i), Waiter{Class: 7 - i/2, Admission: new(Admission)}, f.room); err == nil {
					admitted <- i
				}
			}()
			synctest.Wait()
		}
		f.free.Store(1)
		time.Sleep(admission.GrantTimeout)
		if n := len(admitted); n != 1 || <-admitted != 6 {
			t.Errorf("%d admitted, want only the older one of the first class", n)
		}
	})
}

// schedulerLog is a cluster without peers, which records the names whose scheduler is looked up.
type schedulerLog map[string]bool

func (l schedulerLog) Scheduler(name string) string      { l[name] = true; return "" }
func (schedulerLog) Send(string, *queuemsg.Message) bool { return false }
func (schedulerLog) Broadcast(*queuemsg.Message)         {}

func TestGroupHasOneScheduler(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q, asked := New(Config{}, nil), schedulerLog{}
		q.SetFleet(groupsByLetter{})
		q.Share(asked, nil)
		q.Enter(t.Context(), "p2", Waiter{Admission: new(Admission)}, new(fakePool).room)
		if len(asked) != 1 || !asked["p"] {
			t.Errorf("asked for the schedulers of %v, want that of p", asked)
		}
	})
}

func TestWaiterThatEntersAgainKeepsItsAge(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		var f fakePool
		var leaves atomic.Bool
		arrived := time.Now()
		first := enter(t, q, &f, Waiter{Requeue: leaves.Load})
		time.Sleep(time.Second)
		later := enter(t, q, &f, Waiter{})
		leaves.Store(true)
		<-first.done
		if !errors.Is(first.err, ErrRequeue) || first.waited > time.Second+askRequeueEvery || waitingIn(q, "p") != 1 {
			t.Fatalf("%v after %v, and %d wait", first.err, first.waited, waitingIn(q, "p"))
		}
		again := enter(t, q, &f, Waiter{Since: arrived})
		f.leave(q)
		if again.waits() || !later.waits() {
			t.Error("the later request went first")
		}
	})
}

// admitAtPeer returns the admission that node 0 grants to a waiter of node 1.
func (s *queueCluster) admitAtPeer(t *testing.T) *Admission {
	w := Waiter{Admission: new(Admission)}
	if _, err := s.nodes[1].Wait(t.Context(), "p", w, s.room); err != nil {
		t.Fatal(err)
	}
	return w.Admission
}

// An admitted request may wait 250 ms for another request with the same prompt, and 250 ms for a
// peer.
func TestSlotOfAPeersWaiterStaysTakenUntilItIsBooked(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newQueueCluster(2, 1, time.Millisecond)
		defer s.close(t)
		admitted := s.admitAtPeer(t)
		time.Sleep(500 * time.Millisecond)
		if _, ok := s.nodes[0].TryLease("p", "", nil, s.room); ok {
			t.Error("a second request got the slot of one that is being routed")
		}
		admitted.Release()
		time.Sleep(2 * time.Millisecond)
		if _, ok := s.nodes[0].TryLease("p", "", nil, s.room); !ok {
			t.Error("the slot stays taken after the booking")
		}
	})
}

// In a large burst, a node may take seconds to reserve backends for the requests that it has
// admitted.
func TestSlotOfAWaiterStaysTakenUntilItIsReleased(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		var f fakePool
		f.free.Store(1)
		var slot Admission
		if _, err := q.Wait(t.Context(), "p", Waiter{Admission: &slot}, f.room); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * admission.GrantTimeout)
		if _, ok := q.TryLease("p", "", nil, f.room); ok {
			t.Fatal("a second request got the slot")
		}
		slot.Release()
		if _, ok := q.TryLease("p", "", nil, f.room); !ok {
			t.Error("the slot is not free again")
		}
	})
}

func TestLostBookingExpiresInABusyPool(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newQueueCluster(2, 2, time.Millisecond)
		defer s.close(t)
		s.admitAtPeer(t)
		for range 20 {
			s.admitAtPeer(t).Release()
			time.Sleep(admission.GrantTimeout / 10)
		}
		s.free.Store(1)
		if _, ok := s.nodes[0].TryLease("p", "", nil, s.room); !ok {
			t.Error("the request that was never booked still holds a slot")
		}
	})
}
