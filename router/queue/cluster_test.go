package queue

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state/queuemsg"
)

// queueCluster is a set of nodes that share the pool "p". Each node uses the first node that it can
// reach as the scheduler. Messages arrive in order after delay, unless their link is cut.
type queueCluster struct {
	fakePool
	nodes []*Queue
	delay time.Duration

	mu    sync.Mutex
	least int64           // the lowest number of free slots so far
	cut   map[[2]int]bool // from, to
	mute  map[int]bool    // nodes whose messages are lost while their links stay up
	ways  map[[2]int]chan *queuemsg.Message
	done  chan struct{}
	work  sync.WaitGroup
}

// end is one node's connection to the cluster.
type end struct {
	s    *queueCluster
	self int
}

func (e end) up(to int) bool { return !e.s.cut[[2]int{e.self, to}] && !e.s.cut[[2]int{to, e.self}] }

func (e end) Scheduler(string) string {
	e.s.mu.Lock()
	defer e.s.mu.Unlock()
	for i := range e.self {
		if e.up(i) {
			return strconv.Itoa(i)
		}
	}
	return ""
}

func (e end) Send(node string, m *queuemsg.Message) bool {
	to, _ := strconv.Atoi(node)
	e.s.mu.Lock()
	defer e.s.mu.Unlock()
	if !e.up(to) {
		return false
	}
	if !e.s.mute[e.self] {
		e.s.ways[[2]int{e.self, to}] <- m
	}
	return true
}

func (e end) Broadcast(m *queuemsg.Message) {
	for i := range e.s.nodes {
		if i != e.self {
			e.Send(strconv.Itoa(i), m)
		}
	}
}

func newQueueCluster(n, slots int, delay time.Duration) *queueCluster {
	s := &queueCluster{
		delay: delay, cut: make(map[[2]int]bool), mute: make(map[int]bool),
		ways: make(map[[2]int]chan *queuemsg.Message), done: make(chan struct{}),
	}
	s.free.Store(int64(slots))
	for i := range n {
		q := New(Config{MaxWait: 20 * time.Second}, nil)
		q.Share(end{s, i}, func(pool string, _ int64) (int, bool) { return s.room(), pool == "p" })
		s.nodes = append(s.nodes, q)
	}
	for from := range n {
		for to := range n {
			way := make(chan *queuemsg.Message, 1<<16)
			s.ways[[2]int{from, to}] = way
			s.work.Go(func() { s.carry(way, from, to) })
		}
	}
	return s
}

func (s *queueCluster) carry(way <-chan *queuemsg.Message, from, to int) {
	for {
		select {
		case <-s.done:
			return
		case m := <-way:
			time.Sleep(s.delay)
			s.mu.Lock()
			lost := s.cut[[2]int{from, to}]
			s.mu.Unlock()
			if !lost {
				s.nodes[to].HandleMessage(strconv.Itoa(from), m)
			}
		}
	}
}

// part cuts the links between two nodes, or restores them.
func (s *queueCluster) part(a, b int, cut bool) {
	s.mu.Lock()
	s.cut[[2]int{a, b}], s.cut[[2]int{b, a}] = cut, cut
	s.mu.Unlock()
	if cut {
		s.nodes[a].PeerDown(strconv.Itoa(b))
		s.nodes[b].PeerDown(strconv.Itoa(a))
	}
}

// audit checks that requests that no longer wait have left no state behind.
func (s *queueCluster) audit() error {
	for i, q := range s.nodes {
		if usage := q.Usage(); len(usage) > 0 || q.leases.peerCount != 0 || q.leases.reporting {
			return fmt.Errorf("node %d: left is the usage %v, %+v", i, usage, q.leases)
		}
		for tenant := range 3 {
			if n := q.scheduler.List.Held("p", fmt.Sprint(tenant)); n != 0 {
				return fmt.Errorf("node %d: tenant %d still holds %d slots", i, tenant, n)
			}
		}
		h := &q.cluster
		if q.local.Len()+q.scheduler.List.Len()+len(h.localByID)+len(h.schedulers)+len(h.remote.waiters)+len(h.remote.announced) > 0 {
			return fmt.Errorf("node %d: left are %d waiters, %d calls, %d numbers, %d callers, %d called, %d announced",
				i, q.local.Len(), q.scheduler.List.Len(), len(h.localByID), len(h.schedulers), len(h.remote.waiters), len(h.remote.announced))
		}
	}
	return nil
}

func (s *queueCluster) close(t *testing.T) {
	time.Sleep(time.Minute) // lets late messages arrive and stale state expire
	synctest.Wait()
	if err := s.audit(); err != nil {
		t.Error(err)
	}
	close(s.done)
	s.work.Wait()
}

// visit waits in a node's queue, holds a slot for stay, and releases it. It returns how long it
// waited.
func (s *queueCluster) visit(ctx context.Context, node int, w Waiter, stay time.Duration) (time.Duration, error) {
	q := s.nodes[node]
	w.Lease = new(Lease)
	w.Admission = new(Admission)
	waited, err := q.Enter(ctx, "p", w, s.room)
	if err != nil {
		return waited, err
	}
	free := s.free.Add(-1)
	s.mu.Lock()
	s.least = min(s.least, free)
	s.mu.Unlock()
	w.Admission.Release()
	time.Sleep(stay)
	w.Lease.Release()
	s.free.Add(1)
	q.Freed("p")
	return waited, nil
}

// flood keeps the given number of one tenant's clients busy at a node until ctx ends.
func (s *queueCluster) flood(ctx context.Context, node, visitors int, who string, stay time.Duration, all *sync.WaitGroup) *atomic.Int64 {
	var served atomic.Int64
	for range visitors {
		all.Go(func() {
			for ctx.Err() == nil {
				if _, err := s.visit(ctx, node, Waiter{Tenant: who}, stay); err == nil {
					served.Add(1)
				}
			}
		})
	}
	return &served
}

func TestAQuietTenantDoesNotWaitForOthersOnAnyNode(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		const nodes, slots, stay = 8, 4, time.Second
		s := newQueueCluster(nodes, slots, time.Millisecond)
		ctx, cancel := context.WithCancel(t.Context())
		var all sync.WaitGroup
		for node := range nodes {
			if node != 5 { // node 5 frees only the quiet tenant's own slots
				s.flood(ctx, node, 40, "flood", stay+time.Duration(node)*10*time.Millisecond, &all)
			}
		}
		time.Sleep(5 * time.Second)
		for i := range 20 {
			time.Sleep(time.Duration(i*37) * time.Millisecond)
			waited, err := s.visit(t.Context(), 5, Waiter{Tenant: "quiet"}, stay)
			if err != nil || waited > stay+stay/4 {
				t.Errorf("visit %d waited %v, %v; a slot becomes free every %v at least", i, waited, err, stay)
			}
		}
		cancel()
		all.Wait()
		s.close(t)
	})
}

func TestNodesShareSlotsFairly(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newQueueCluster(3, 4, time.Millisecond)
		ctx, cancel := context.WithCancel(t.Context())
		var all sync.WaitGroup
		one := s.flood(ctx, 1, 8, "a", 100*time.Millisecond, &all)
		time.Sleep(time.Second) // tenant a now has all slots
		two := s.flood(ctx, 2, 8, "b", 100*time.Millisecond, &all)
		was := one.Load()
		time.Sleep(20 * time.Second)
		a, b := one.Load()-was, two.Load()
		if b < a*9/10 || a < b*9/10 {
			t.Errorf("%d were served of the first node, %d of the second", a, b)
		}
		if n := a + b; n < 4*190 {
			t.Errorf("%d were served; 4 slots could serve 800", n)
		}
		cancel()
		all.Wait()
		s.close(t)
	})
}

func TestNodesKeepServingIfTheSchedulerIsCutOffOrSilent(t *testing.T) {
	for name, lose := range map[string]func(s *queueCluster){
		"cut off": func(s *queueCluster) { s.part(0, 1, true); s.part(0, 2, true) },
		"silent":  func(s *queueCluster) { s.mu.Lock(); s.mute[0] = true; s.mu.Unlock() },
	} {
		t.Run(name, func(t *testing.T) {
			simtest.Test(t, func(t *testing.T) {
				s := newQueueCluster(3, 2, time.Millisecond)
				ctx, cancel := context.WithCancel(t.Context())
				var all sync.WaitGroup
				served := []*atomic.Int64{s.flood(ctx, 1, 4, "a", 100*time.Millisecond, &all), s.flood(ctx, 2, 4, "b", 100*time.Millisecond, &all)}
				time.Sleep(time.Second)
				lose(s)
				time.Sleep(2 * time.Second)
				was := []int64{served[0].Load(), served[1].Load()}
				time.Sleep(10 * time.Second)
				for i := range served {
					// Each node now admits its own waiters, without coordination.
					if n := served[i].Load() - was[i]; n < 30 {
						t.Errorf("node %d: %d were served in 10 s, 100 is its share", i+1, n)
					}
				}
				cancel()
				all.Wait()
				s.close(t)
			})
		})
	}
}

func TestNodeAdmitsItsOwnWaiterForAPoolThatTheSchedulerLacks(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newQueueCluster(2, 0, time.Millisecond)
		var f fakePool
		done := make(chan error, 1)
		go func() {
			_, err := s.nodes[1].Enter(t.Context(), "mine", Waiter{Admission: new(Admission)}, f.room)
			done <- err
		}()
		time.Sleep(100 * time.Millisecond)
		f.free.Store(1)
		time.Sleep(2 * pollRoomEvery)
		synctest.Wait()
		select {
		case err := <-done:
			if err != nil {
				t.Error(err)
			}
		default:
			t.Error("it waits on")
		}
		s.close(t)
	})
}

// Nodes are partitioned, fall silent and return while requests come and go. Every request must end
// properly, slots may be overbooked only where nodes cannot know of each other, and no state may
// leak. KVCA_SEED repeats one run.
func TestSharedQueuesUnderAnySchedule(t *testing.T) {
	longtest.SkipIfShort(t)
	first, runs := rand.Uint64(), 30
	if text := os.Getenv("KVCA_SEED"); text != "" {
		first, _ = strconv.ParseUint(text, 10, 64)
		runs = 1
	}
	for i := range runs {
		seed := first + uint64(i)
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			simtest.Test(t, func(t *testing.T) { anySchedule(t, seed) })
		})
	}
}

func anySchedule(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 1))
	nodes, slots := 2+r.IntN(4), 1+r.IntN(6)
	s := newQueueCluster(nodes, slots, time.Duration(r.IntN(10_000))*time.Microsecond)
	var all sync.WaitGroup
	var ended atomic.Int64
	const visitors = 200
	for v := range visitors {
		node, after, stay := r.IntN(nodes), time.Duration(r.Int64N(int64(4*time.Second))), time.Duration(r.Int64N(int64(300*time.Millisecond)))
		patience := time.Duration(r.Int64N(int64(30 * time.Second)))
		w := Waiter{Tenant: fmt.Sprint(v % 3), Class: v % 2}
		all.Go(func() {
			time.Sleep(after)
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			_, err := s.visit(ctx, node, w, stay)
			if err != nil && !errors.Is(err, ErrWaited) && !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("visitor %d: %v", v, err)
			}
			ended.Add(1)
		})
	}
	for range r.IntN(8) {
		time.Sleep(time.Duration(r.Int64N(int64(time.Second))))
		a, b := r.IntN(nodes), r.IntN(nodes)
		switch r.IntN(3) {
		case 0:
			if a != b {
				s.part(a, b, true)
			}
		case 1:
			if a != b {
				s.part(a, b, false)
			}
		default:
			s.mu.Lock()
			s.mute[a] = !s.mute[a]
			s.mu.Unlock()
		}
	}
	s.mu.Lock()
	clear(s.mute)
	s.mu.Unlock()
	for a := range nodes {
		for b := range a {
			s.part(a, b, false)
		}
	}
	all.Wait()
	if int(s.free.Load()) != slots || ended.Load() != visitors {
		t.Errorf("%d of %d slots are free, %d of %d have ended", s.free.Load(), slots, ended.Load(), visitors)
	}
	if s.least < -int64(nodes*slots) { // each node may fill all slots before it sees the others
		t.Errorf("slots were used %d times too often at once", -s.least)
	}
	s.close(t)
}

func TestSchedulerKnowsTheSizeOfARemoteWaiter(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newQueueCluster(2, 0, time.Millisecond)
		defer s.close(t)
		var free atomic.Int64
		s.nodes[0].Share(end{s, 0}, func(_ string, size int64) (int, bool) { return int(free.Load() / size), true })
		free.Store(99)
		time.AfterFunc(5*time.Second, func() { free.Store(100) })
		w := Waiter{Size: 100, Admission: new(Admission)}
		waited, err := s.nodes[1].Enter(t.Context(), "p", w, func() int { return 0 })
		if err != nil || waited.Round(time.Second) != 5*time.Second {
			t.Errorf("admitted after %v, error %v", waited, err)
		}
		w.Admission.Release()
	})
}

func TestBookingEndsAtTheNodeThatAdmitted(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newQueueCluster(2, 1, time.Millisecond)
		defer s.close(t)
		q := s.nodes[1]
		// Node 0 reports an unknown pool, so it declines to schedule the waiter.
		s.nodes[0].Share(end{s, 0}, func(string, int64) (int, bool) { return 0, false })
		s.admitAtPeer(t).Release()
		time.Sleep(100 * time.Millisecond)
		if _, ok := q.TryLease("p", "", nil, s.room); !ok {
			t.Error("the node still counts the request that it has admitted itself")
		}
	})
}
