package queue

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"kvca/cmd/kvca/test/simtest"
	"kvca/router/queue/admission"
)

// fakePool is a pool with a number of free slots.
type fakePool struct{ free atomic.Int64 }

func (f *fakePool) room() int { return int(f.free.Load()) }

// waitingIn returns the number of a pool's local waiters.
func waitingIn(q *Queue, pool string) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.local.CountInPool(pool)
}

// pendingEnter is one call of Enter that is in progress.
type pendingEnter struct {
	waited    time.Duration
	err       error
	done      chan struct{}
	cancel    context.CancelFunc
	admission *Admission
}

// enter calls Enter in a goroutine, and returns once it blocks or ends. An admitted request takes a
// slot and, if it had to wait, reports its reservation to the queue.
func enter(t *testing.T, q *Queue, f *fakePool, w Waiter) *pendingEnter {
	ctx, cancel := context.WithCancel(t.Context())
	w.Admission = new(Admission)
	g := &pendingEnter{done: make(chan struct{}), cancel: cancel, admission: w.Admission}
	go func() {
		defer close(g.done)
		if g.waited, g.err = q.Enter(ctx, "p", w, f.room); g.err == nil {
			f.free.Add(-1)
			w.Admission.Release()
		}
	}()
	synctest.Wait()
	return g
}

func (g *pendingEnter) waits() bool {
	select {
	case <-g.done:
		return false
	default:
		return true
	}
}

// leave frees a slot, as a finished request does.
func (f *fakePool) leave(q *Queue) {
	f.free.Add(1)
	q.Freed("p")
	synctest.Wait()
}

func TestEntersAtOnceWhereThereIsRoom(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		var f fakePool
		f.free.Store(1)
		if g := enter(t, q, &f, Waiter{}); g.waits() || g.err != nil || g.waited != 0 {
			t.Errorf("got %+v", g)
		}
	})
}

func TestEachFinishedRequestAdmitsOne(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		var f fakePool
		late := enter(t, q, &f, Waiter{Tenant: "a", Class: 5})
		time.Sleep(5 * time.Millisecond)
		first := enter(t, q, &f, Waiter{Tenant: "b", Class: 1})
		second := enter(t, q, &f, Waiter{Tenant: "c", Class: 1})
		if n := waitingIn(q, "p"); n != 3 {
			t.Fatalf("%d wait", n)
		}
		for i, g := range []*pendingEnter{first, second, late} {
			if !g.waits() {
				t.Fatalf("%d came in early", i)
			}
			f.leave(q)
			if g.waits() || g.err != nil {
				t.Fatalf("%d is not in, or %v", i, g.err)
			}
		}
		if late.waited != 5*time.Millisecond || waitingIn(q, "p") != 0 {
			t.Errorf("waited %v, %d wait", late.waited, waitingIn(q, "p"))
		}
	})
}

// Capacity may appear without a notification, when other nodes' requests end or backends are added.
// The queue must use it as fast as requests reserve backends, and must not use a slot twice.
func TestUnannouncedCapacityIsFoundAndNotUsedTwice(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		var f fakePool
		var all []*pendingEnter
		for range 10 {
			all = append(all, enter(t, q, &f, Waiter{}))
		}
		f.free.Store(7)
		time.Sleep(pollRoomEvery)
		synctest.Wait()
		if n := waitingIn(q, "p"); n != 3 || f.free.Load() != 0 {
			t.Errorf("%d wait, %d free", n, f.free.Load())
		}
		for _, g := range all {
			g.cancel()
		}
	})
}

// A slot whose booking a peer never reports counts as taken until admission.GrantTimeout is over.
func TestSlotIsTakenWhileAPeerReportsNoBooking(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newQueueCluster(2, 0, time.Millisecond)
		defer s.close(t)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for range 10 {
			go s.nodes[1].Enter(ctx, "p", Waiter{Admission: new(Admission)}, s.room)
		}
		synctest.Wait()
		s.free.Store(2)
		for want := 8; want > 2; want -= 2 {
			time.Sleep(admission.GrantTimeout / 2)
			if n := waitingIn(s.nodes[1], "p"); n != want {
				t.Errorf("%d wait, want %d", n, want)
			}
			time.Sleep(admission.GrantTimeout / 2)
		}
	})
}

// A slot that becomes free between the capacity check and the wait is not missed.
func TestSlotFreedJustBeforeTheWaitIsNotMissed(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		looks := 0
		waited, err := q.Enter(t.Context(), "p", Waiter{Admission: new(Admission)}, func() int { looks++; return min(looks-1, 1) })
		if err != nil || waited > time.Microsecond {
			t.Errorf("waited %v, %v", waited, err)
		}
	})
}

func TestNewRequestDoesNotOvertakeWaiters(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		var f fakePool
		first := enter(t, q, &f, Waiter{Tenant: "a"})
		f.free.Store(1)
		second := enter(t, q, &f, Waiter{Tenant: "b"})
		if first.waits() || !second.waits() {
			t.Errorf("the first waits: %v, the second: %v", first.waits(), second.waits())
		}
		second.cancel()
	})
}

func TestOtherPoolsDoNotWait(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		g := enter(t, q, new(fakePool), Waiter{})
		if waited, err := q.Enter(t.Context(), "other", Waiter{Admission: new(Admission)}, func() int { return 1 }); waited != 0 || err != nil {
			t.Errorf("waited %v, %v", waited, err)
		}
		g.cancel()
	})
}

func TestWaitEnds(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{MaxWait: 10 * time.Second}, nil)
		var f fakePool
		now := time.Now()
		for _, c := range []struct {
			deadline time.Time
			want     time.Duration
		}{
			{time.Time{}, 10 * time.Second}, {now.Add(2 * time.Second), 2 * time.Second}, {now.Add(time.Hour), 10 * time.Second}, {now, 0},
		} {
			go func() {
				waited, err := q.Enter(t.Context(), "p", Waiter{Deadline: c.deadline, Admission: new(Admission)}, f.room)
				if !errors.Is(err, ErrWaited) || waited < c.want || waited > c.want+pollRoomEvery {
					t.Errorf("%v: waited %v, %v", c.deadline, waited, err)
				}
			}()
		}
		time.Sleep(11 * time.Second)
		if n := waitingIn(q, "p"); n != 0 {
			t.Errorf("%d wait", n)
		}
	})
}

func TestClientThatLeavesIsRemovedFromTheQueue(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		var f fakePool
		gone, stays := enter(t, q, &f, Waiter{}), enter(t, q, &f, Waiter{})
		gone.cancel()
		synctest.Wait()
		if gone.waits() || !errors.Is(gone.err, context.Canceled) || waitingIn(q, "p") != 1 {
			t.Errorf("got %v, %d wait", gone.err, waitingIn(q, "p"))
		}
		f.leave(q)
		if stays.waits() || stays.err != nil {
			t.Errorf("the other waits on, or %v", stays.err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := q.Enter(ctx, "p", Waiter{Admission: new(Admission)}, f.room); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v", err)
		}
	})
}

// A client disconnects just as it is admitted. Its slot must go to the next waiter.
func TestAdmissionOfACancelledWaiterGoesToTheNext(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		var f fakePool
		gone := newEntry("p", Waiter{Admission: new(Admission)}, f.room)
		if err := q.enqueue(gone, time.Now()); err != nil {
			t.Fatal(err)
		}
		next := enter(t, q, &f, Waiter{})
		f.leave(q) // admits the first waiter, which does not notice
		if !next.waits() {
			t.Fatal("both came in")
		}
		if err := q.cancelWaiter(gone, context.Canceled); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v", err)
		}
		synctest.Wait()
		if next.waits() || next.err != nil {
			t.Error("the turn was lost")
		}
	})
}

func TestFullQueueRejectsTheFloodingTenant(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{MaxWaiting: 4}, nil)
		var f fakePool
		var flood []*pendingEnter
		for range 6 {
			flood = append(flood, enter(t, q, &f, Waiter{Tenant: "flood", Class: 5}))
		}
		quiet := enter(t, q, &f, Waiter{Tenant: "quiet", Class: 5})
		var out []int
		for i, g := range flood {
			if !g.waits() {
				if !errors.Is(g.err, ErrFull) {
					t.Errorf("%d: got %v", i, g.err)
				}
				out = append(out, i)
			}
		}
		if !slices.Equal(out, []int{3, 4, 5}) || !quiet.waits() {
			t.Errorf("turned away %v, quiet waits: %v", out, quiet.waits())
		}
		if g := enter(t, q, &f, Waiter{Bytes: 1 << 40}); g.waits() || !errors.Is(g.err, ErrFull) {
			t.Errorf("a body beyond the bound: got %v", g.err)
		}
		for _, g := range append(flood, quiet) {
			g.cancel()
		}
	})
}

// ticks reports whether the timer is set.
func (q *Queue) ticks() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.running && q.timer.Reset(pollRoomEvery)
}

func TestTimerRunsOnlyWhileSomeoneWaits(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		var f fakePool
		for range 3 {
			g := enter(t, q, &f, Waiter{})
			time.Sleep(50 * time.Millisecond)
			if !q.ticks() {
				t.Error("someone waits, no timer runs")
			}
			g.cancel()
			synctest.Wait()
			if q.ticks() {
				t.Error("nobody waits, a timer runs")
			}
		}
	})
}

func TestOutOfRangeValuesAreClamped(t *testing.T) {
	if c := (Config{MaxWaiting: 1 << 30, MaxBytes: -1}).withDefaults(); c != (Config{MaxWaiting: maxWaitingLimit, MaxBytes: 256 << 20, MaxWait: 30 * time.Second}) {
		t.Errorf("got %+v", c)
	}
	nan := 0.0
	for in, want := range map[*Waiter]Waiter{
		{Class: -1, Weight: -3, Bytes: -1}:     {Class: 0, Weight: 1},
		{Class: 10, Weight: 1e9}:               {Class: 9, Weight: MaxWeight},
		{Class: 3, Weight: 1e-9}:               {Class: 3, Weight: MinWeight},
		{Class: 3, Weight: nan / nan}:          {Class: 3, Weight: 1},
		{Class: 3, Weight: 0.5, Bytes: 1 << 9}: {Class: 3, Weight: 0.5, Bytes: 1 << 9},
	} {
		if got := newEntry("p", *in, nil).Waiter; !reflect.DeepEqual(got, want) {
			t.Errorf("%+v: got %+v", in, got)
		}
	}
}

func TestWaitingIsCounted(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		reg := prometheus.NewPedanticRegistry()
		q := New(Config{MaxWaiting: 2, MaxWait: time.Second}, reg)
		var f fakePool
		enter(t, q, &f, Waiter{Class: 2})
		enter(t, q, &f, Waiter{Class: 2})
		enter(t, q, &f, Waiter{Class: 7}) // rejected, since the queue is full
		waiting := func(class int) float64 { return testutil.ToFloat64(q.metrics.waiting[class]) }
		if waiting(2) != 2 || waiting(7) != 0 {
			t.Errorf("waiting %v and %v", waiting(2), waiting(7))
		}
		f.leave(q)
		time.Sleep(2 * time.Second) // past the other's deadline
		synctest.Wait()
		enter(t, q, &f, Waiter{}).cancel()
		synctest.Wait()
		want := `
			# HELP kvca_queue_shed_total Requests that the queue rejected or dropped: the queue was full, their deadline passed, or their client disconnected.
			# TYPE kvca_queue_shed_total counter
			kvca_queue_shed_total{reason="client_gone"} 1
			kvca_queue_shed_total{reason="deadline"} 1
			kvca_queue_shed_total{reason="full"} 1
		`
		if err := testutil.GatherAndCompare(reg, strings.NewReader(want), "kvca_queue_shed_total"); err != nil {
			t.Error(err)
		}
		if n := testutil.CollectAndCount(q.metrics.waited); n != 1 || waiting(2) != 0 {
			t.Errorf("waiting %v", waiting(2))
		}
	})
}

// Many requests come and go at once. Each must get a result, and no slot may be given to two
// waiters.
func TestCrowdIsServed(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{MaxWaiting: 64}, nil)
		var f fakePool
		f.free.Store(4)
		var all sync.WaitGroup
		var served, full, left atomic.Int64
		for i := range 300 {
			all.Go(func() {
				time.Sleep(time.Duration(i*7%100) * time.Millisecond)
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(50+i*13%400)*time.Millisecond)
				defer cancel()
				w := Waiter{Tenant: fmt.Sprint(i % 5), Class: i % 3, Bytes: int64(i), Admission: new(Admission)}
				_, err := q.Enter(ctx, "p", w, f.room)
				switch {
				case errors.Is(err, ErrFull):
					full.Add(1)
				case err != nil:
					left.Add(1)
				default:
					f.free.Add(-1)
					w.Admission.Release()
					time.Sleep(10 * time.Millisecond)
					f.free.Add(1)
					q.Freed("p")
					served.Add(1)
				}
			})
		}
		all.Wait()
		if served.Load() == 0 || full.Load() == 0 || left.Load() == 0 || served.Load()+full.Load()+left.Load() != 300 {
			t.Errorf("served %d, full %d, left %d: want some of each", served.Load(), full.Load(), left.Load())
		}
		if waitingIn(q, "p") != 0 || f.free.Load() != 4 {
			t.Errorf("%d wait, %d free", waitingIn(q, "p"), f.free.Load())
		}
	})
}
