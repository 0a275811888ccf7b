package queue

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/queue/admission"
	"kvca/state/queuemsg"
)

// slotEngines are engines with one slot each, whose load all nodes see at once. Node 0 is the
// scheduler.
type slotEngines struct {
	*queueCluster
	lists []*nodeEngines

	busyMu sync.Mutex
	busy   map[uint64]bool
	// missed counts the admissions that found no free engine.
	missed atomic.Int64
}

// nodeEngines is one node's EngineLists. It counts the messages that the node sends, by Op.
type nodeEngines struct {
	end
	all     *slotEngines
	limit   queuemsg.Limit // the limit of its waiters
	engines atomic.Pointer[queuemsg.Engines]
	sent    [256]atomic.Int64
}

func usable(keys ...uint64) queuemsg.Engines { return queuemsg.Engines{Usable: keys} }

func newSlotEngines(byNode ...queuemsg.Engines) *slotEngines {
	s := &slotEngines{queueCluster: newQueueCluster(len(byNode), 0, time.Millisecond), busy: make(map[uint64]bool)}
	for i, q := range s.nodes {
		n := &nodeEngines{end: end{s.queueCluster, i}, all: s, limit: queuemsg.PlaceLimit}
		n.engines.Store(&byNode[i])
		s.lists = append(s.lists, n)
		q.SetEngineLists(n)
		q.Share(n, func(string, int64) (int, bool) { return n.room(), true })
	}
	return s
}

func (n *nodeEngines) Send(node string, m *queuemsg.Message) bool {
	n.sent[m.Op].Add(1)
	return n.end.Send(node, m)
}

func (n *nodeEngines) Broadcast(m *queuemsg.Message) {
	n.sent[m.Op].Add(1)
	n.end.Broadcast(m)
}

func (n *nodeEngines) List(string) EngineList {
	engines := *n.engines.Load()
	return EngineList{engines, Fingerprint(engines.Usable)}
}

func (n *nodeEngines) CanSchedule(_ string, limit queuemsg.Limit) bool {
	return limit == queuemsg.PlaceLimit
}

func (n *nodeEngines) AppendEnginesIn(to []admission.Engine, _ string, _ *Subset) ([]admission.Engine, bool) {
	return to, false
}

func (n *nodeEngines) room() int { return n.RoomIn("p", new(Subset), 0) }

func (n *nodeEngines) RoomIn(_ string, subset *Subset, _ int64) (free int) {
	n.all.busyMu.Lock()
	defer n.all.busyMu.Unlock()
	for _, key := range n.engines.Load().Usable {
		if subset.Has(key) && !n.all.busy[key] {
			free++
		}
	}
	return free
}

// occupy finds the first engine in keys whose slot is not yet in the state isBusy, and sets that
// state. It returns the engine's key, or 0 if there is none.
func (s *slotEngines) occupy(isBusy bool, keys ...uint64) uint64 {
	s.busyMu.Lock()
	defer s.busyMu.Unlock()
	for _, key := range keys {
		if s.busy[key] != isBusy {
			s.busy[key] = isBusy
			return key
		}
	}
	return 0
}

// run queues a request at a node, runs it for stay, and returns the engine's key. It returns 0 if
// the wait failed, or if the admitted request found no free engine.
func (s *slotEngines) run(ctx context.Context, node int, stay time.Duration) uint64 {
	q, n := s.nodes[node], s.lists[node]
	w := Waiter{Limit: n.limit, Admission: new(Admission), Lease: new(Lease), Tenant: "0"}
	if _, err := q.Wait(ctx, "p", w, n.room); err != nil {
		return 0
	}
	defer q.Freed("p")
	defer w.Lease.Release()
	key := s.occupy(true, n.engines.Load().Usable...)
	w.Admission.Release()
	if key == 0 {
		s.missed.Add(1)
		time.Sleep(10 * time.Millisecond)
		return 0
	}
	time.Sleep(stay)
	s.occupy(false, key)
	return key
}

// runsWithin reports whether a request at a node gets an engine within limit.
func (s *slotEngines) runsWithin(node int, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return s.run(ctx, node, 0) != 0
}

// load runs eight clients at each node for d, and returns the number of responses by node. A
// response takes 0.1 s.
func (s *slotEngines) load(d time.Duration) []int {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	var clients sync.WaitGroup
	var mu sync.Mutex
	answers := make([]int, len(s.nodes))
	for i := range 8 * len(s.nodes) {
		clients.Go(func() {
			for node := i % len(s.nodes); ctx.Err() == nil; {
				if s.run(ctx, node, 100*time.Millisecond) != 0 {
					mu.Lock()
					answers[node]++
					mu.Unlock()
				}
			}
		})
	}
	clients.Wait()
	return answers
}

// listMessages counts all nodes' messages about their engines.
func (s *slotEngines) listMessages() (n int64) {
	for _, l := range s.lists {
		n += l.sent[queuemsg.AskEngines].Load() + l.sent[queuemsg.ListEngines].Load() + l.sent[queuemsg.LackEngines].Load()
	}
	return n
}

func TestNodesWithDifferentEnginesFillAllAndShareEqually(t *testing.T) {
	longtest.SkipIfShort(t)
	all := usable(1, 2, 3, 4)
	for name, byNode := range map[string][]queuemsg.Engines{
		"a node lacks half":        {all, usable(3, 4), all},
		"the scheduler lacks half": {usable(3, 4), all, all},
		"each lacks another":       {usable(2, 3, 4), usable(1, 3, 4), usable(1, 2, 4)},
	} {
		simtest.Test(t, func(t *testing.T) {
			s := newSlotEngines(byNode...)
			defer s.close(t)
			answers := s.load(20 * time.Second)
			if slices.Min(answers) < 210 || s.missed.Load() > 40 { // four engines can give each node 267
				t.Errorf("%s: the nodes have %v answers, and %d admissions found no engine", name, answers, s.missed.Load())
			}
			if s.lists[1].sent[queuemsg.QueueNonEmpty].Load() > 0 {
				t.Errorf("%s: a node announces waiters as if it were their scheduler", name)
			}
		})
	}
}

func TestNodesShareTheirOnlyEngineIfTheSchedulerLacksIt(t *testing.T) {
	longtest.SkipIfShort(t)
	simtest.Test(t, func(t *testing.T) {
		s := newSlotEngines(usable(1), usable(2), usable(2))
		defer s.close(t)
		if answers := s.load(30 * time.Second); min(answers[1], answers[2]) < 70 { // the engine can give each 150
			t.Errorf("the nodes have %v answers", answers)
		}
	})
}

func TestDifferenceInHealthCountsOnlyIfItLasts(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newSlotEngines(queuemsg.Engines{Usable: []uint64{1}, Down: []uint64{2}}, usable(1, 2))
		defer s.close(t)
		s.occupy(true, 1)
		if s.runsWithin(1, disagreeFor-time.Second) {
			t.Error("a node has used an engine that its scheduler has found down a moment ago")
		}
		time.Sleep(time.Minute)
		if !s.runsWithin(1, time.Second) {
			t.Error("a node does not use an engine that has been down for its scheduler alone for a minute")
		}
	})
}

func TestWaitersReturnToAnEngineThatTheirNodeRegains(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newSlotEngines(usable(1, 2), usable(1))
		defer s.close(t)
		s.occupy(true, 1)
		s.runsWithin(1, time.Second) // fails, but shows the node that the engine lists differ
		time.AfterFunc(5*time.Second, func() { s.lists[1].engines.Store(new(usable(1, 2))) })
		began := time.Now()
		if !s.runsWithin(1, 15*time.Second) || time.Since(began) > 5*time.Second+2*lacksTTL {
			t.Errorf("the request ends after %v, with %d admissions in vain", time.Since(began), s.missed.Load())
		}
		for i, q := range s.nodes {
			q.mu.Lock()
			if c := &q.cluster; len(c.subsets)+len(c.comparisons.byPool)+len(c.lacks.byPeer)+c.lacks.keys > 0 {
				t.Errorf("node %d keeps %v, %v and %+v", i, c.subsets, c.comparisons.byPool, c.lacks)
			}
			q.mu.Unlock()
		}
	})
}

func TestWaiterOnAnExtraEngineLeavesItsScheduler(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newSlotEngines(usable(1), usable(1, 2))
		defer s.close(t)
		s.occupy(true, 1)
		go s.run(t.Context(), 1, time.Second)
		time.Sleep(200 * time.Millisecond)
		scheduler := s.nodes[0]
		scheduler.mu.Lock()
		defer scheduler.mu.Unlock()
		if waiters, held := scheduler.scheduler.List.Len(), scheduler.scheduler.List.Held("p", "0"); waiters != 0 || held != 1 {
			t.Errorf("the scheduler has %d waiters and %d leases, want 0 and 1", waiters, held)
		}
	})
}

func TestListsAreSentOnlyAfterAChange(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newSlotEngines(usable(1, 2), usable(2, 1))
		defer s.close(t)
		s.load(time.Second)
		if n := s.listMessages(); n > 0 {
			t.Errorf("nodes with the same engines have sent %d messages about them", n)
		}
		s.lists[1].engines.Store(new(usable(1)))
		s.load(10 * time.Second)
		if lists, all := s.lists[0].sent[queuemsg.ListEngines].Load(), s.listMessages(); lists != 1 || all > 60 {
			t.Errorf("%d lists and %d messages in all were sent in 10 s, want 1, and five a second at most", lists, all)
		}
	})
}

func TestMissingEngineAppliesToWaitersThatAreAlreadyQueued(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newSlotEngines(usable(1, 2), usable(1))
		defer s.close(t)
		s.occupy(true, 1)
		s.occupy(true, 2)
		time.AfterFunc(time.Second, func() { s.occupy(false, 2) })
		if s.runsWithin(1, 2*time.Second); s.missed.Load() > 0 {
			t.Error("a waiter was admitted onto an engine that its node lacks")
		}
	})
}

func TestNodeStaysWithASchedulerThatListsItsEngines(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newSlotEngines(usable(1), usable(1, 2))
		defer s.close(t)
		s.load(disagreeFor + 2*lastingFallback)
		if f := s.nodes[1].Fallback(); f != (Fallback{}) {
			t.Errorf("it has left the queue: %+v", f)
		}
	})
}

func TestPeersEngineListsAreBounded(t *testing.T) {
	longtest.SkipIfShort(t)
	simtest.Test(t, func(t *testing.T) {
		s := newSlotEngines(usable(1), usable(1))
		defer s.close(t)
		many := make([]uint64, queuemsg.MaxEngines)
		for i := range many {
			many[i] = uint64(i + 2)
		}
		for _, keys := range [][]uint64{many[:1], many} {
			q := New(Config{}, nil)
			q.SetEngineLists(s.lists[1])
			q.Share(silentPeers{}, nil)
			c := &q.cluster
			for i := range min(maxLacks, maxListedKeys/len(keys)) + 2 {
				pool, now := fmt.Sprint(i), time.Now()
				c.lacks.handleLackEngines(peerPool{"0", pool}, &queuemsg.Engines{Down: keys}, now)
				c.schedulers[pool] = &schedulingNode{node: "0"}
				c.comparisons.compare("0", pool, 2, now)
				c.comparisons.handleListEngines("0", &queuemsg.Message{Pool: pool, Fingerprint: 2, Engines: &queuemsg.Engines{Usable: keys}}, now)
				time.Sleep(time.Microsecond)
			}
			if len(c.lacks.byPeer) > maxLacks || c.lacks.keys > maxListedKeys || len(c.comparisons.byPool) > min(maxComparisons, maxListedKeys/len(keys)) {
				t.Errorf("it keeps %d lacks with %d keys, and %d comparisons", len(c.lacks.byPeer), c.lacks.keys, len(c.comparisons.byPool))
			}
			if len(c.subsets) != len(c.lacks.byPeer)+len(c.comparisons.byPool) {
				t.Errorf("it keeps %d subsets for %d lacks and %d comparisons", len(c.subsets), len(c.lacks.byPeer), len(c.comparisons.byPool))
			}
		}
	})
}

type silentPeers struct{ Peers }

func (silentPeers) Send(string, *queuemsg.Message) bool { return true }

func TestFallbackIsReportedOnlyWhileItLasts(t *testing.T) {
	for want, fault := range map[Fallback]func(*slotEngines){
		{Scheduler: "0"}: func(s *slotEngines) { s.lists[1].limit = queuemsg.SlotLimit },
		{Scheduler: "0", IsSilent: true}: func(s *slotEngines) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.mute[0] = true
		},
	} {
		simtest.Test(t, func(t *testing.T) {
			s := newSlotEngines(usable(1, 2), usable(1))
			defer s.close(t)
			fault(s)
			expect := func(when string, want Fallback) {
				if got := s.nodes[1].Fallback(); got != want {
					t.Errorf("%s: got %+v, want %+v", when, got, want)
				}
			}
			s.load(lastingFallback / 2)
			expect("at first", Fallback{})
			s.load(lastingFallback)
			expect("later", want)
			time.Sleep(2 * fallbackMemory)
			expect("without waiters", Fallback{})
		})
	}
}
