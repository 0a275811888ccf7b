package limits

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cluster"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/cmd/kvca/test/simtest/simcluster"
	"kvca/router/queue"
	"kvca/router/queue/waitlist"
	"kvca/state/ledger"
)

const (
	fleetSlots = 8
	queueWait  = 10 * time.Second
	floodLasts = 5 * queueWait
	// handover bounds the time from the end of one response to the start of the next, over two
	// links.
	handover = 10 * time.Millisecond
)

// queueNode has the real queue, on the real links and loads, in front of one backend.
type queueNode struct {
	simcluster.Node
	queue     *queue.Queue
	transport *QueueTransport
}

func (n *queueNode) NewServices() []cluster.Service {
	n.queue = queue.New(queue.Config{MaxWait: queueWait}, nil)
	n.transport = NewQueueTransport(n.queue)
	return []cluster.Service{n.transport}
}

func (n *queueNode) room() int { return fleetSlots - int(n.Core.Loads().Load(0).Active) }

// sharedFleet counts what the backend sees of all nodes' requests.
type sharedFleet struct {
	t       *testing.T
	nodes   []*queueNode
	ctx     context.Context
	clients sync.WaitGroup

	mu      sync.Mutex
	rand    *rand.Rand
	freed   []time.Time // when slots became free
	running map[string]int
	// These are by tenant: its slot-seconds, the most slots that it held at once, and the most
	// freed slots that went to others during one of its waits.
	seconds          map[string]float64
	most, mostMissed map[string]int
}

type fleetWithReserves struct {
	queue.NoFleet
	node    *queueNode
	percent map[string]float64
}

func (f fleetWithReserves) Reserves(string) []waitlist.Reserves {
	return []waitlist.Reserves{{Slots: fleetSlots, Free: f.node.room(), Percent: f.percent}}
}

func onOneNodeAndThree(t *testing.T, reserves map[string]float64, test func(*sharedFleet)) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			simcluster.Test(t, 53, func() *queueNode { return new(queueNode) }, func(w *simcluster.World[*queueNode]) {
				w.Net.SetStreams(200*time.Microsecond, 100*time.Microsecond)
				w.Start(nodes, 1)
				w.Eventually("together", 20*time.Second, w.Together)
				for _, n := range w.Nodes {
					n.queue.Share(n.transport, func(string, int64) (int, bool) { return n.room(), true })
					if reserves != nil {
						n.queue.SetFleet(fleetWithReserves{node: n, percent: reserves})
					}
				}
				ctx, cancel := context.WithCancel(context.Background())
				f := &sharedFleet{t: w.T, nodes: w.Nodes, ctx: ctx, rand: rand.New(rand.NewPCG(1, 2)), running: make(map[string]int)}
				f.resetFigures()
				test(f)
				cancel()
				f.clients.Wait()
				time.Sleep(2 * time.Second)
				f.wantUsage("")
			})
		})
	}
}

func (f *sharedFleet) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *sharedFleet) resetFigures() {
	f.locked(func() {
		f.seconds = make(map[string]float64)
		f.most, f.mostMissed = make(map[string]int), make(map[string]int)
	})
}

// start starts clients that send to all nodes in turn, one request after another, with a pause in
// between.
func (f *sharedFleet) start(clients int, w queue.Waiter, answer, pause time.Duration) {
	for client := range clients {
		f.clients.Go(func() {
			for i := client; f.ctx.Err() == nil; i++ {
				f.request(f.nodes[i%len(f.nodes)], w, answer)
				time.Sleep(pause)
			}
		})
	}
}

// request makes the same calls as the proxy, in the same order.
func (f *sharedFleet) request(n *queueNode, w queue.Waiter, answer time.Duration) {
	var id ledger.ID
	var freedBefore int
	f.locked(func() {
		id = ledger.ID{f.rand.Uint64()}
		answer = time.Duration(float64(answer) * (0.8 + 0.4*f.rand.Float64()))
		freedBefore = len(f.freed)
	})
	w.Lease = new(queue.Lease)
	slot, entered := n.queue.TryLease("p", w.Tenant, w.Lease, n.room)
	var err error
	if !entered {
		w.Admission = &slot
		_, err = n.queue.Enter(f.ctx, "p", w, n.room)
	}
	f.locked(func() {
		missed, _ := slices.BinarySearchFunc(f.freed[freedBefore:], time.Now().Add(-handover), time.Time.Compare)
		f.mostMissed[w.Tenant] = max(f.mostMissed[w.Tenant], missed)
	})
	if err != nil {
		return
	}
	n.Core.Loads().Reserve(context.Background(), &ledger.Order{ID: id, Candidates: []ledger.Candidate{{Slowness: 1}}})
	slot.Release()
	f.run(w.Tenant, answer)
	w.Lease.Release()
	n.Core.Loads().Release(id)
	n.queue.Freed("p")
}

// run holds a slot of the backend.
func (f *sharedFleet) run(name string, answer time.Duration) {
	f.locked(func() {
		f.running[name]++
		f.most[name] = max(f.most[name], f.running[name])
	})
	time.Sleep(answer)
	f.locked(func() {
		f.running[name]--
		f.seconds[name] += answer.Seconds()
		f.freed = append(f.freed, time.Now())
	})
}

// wantUsage checks the usage that each node shows.
func (f *sharedFleet) wantUsage(want string) {
	f.t.Helper()
	for _, n := range f.nodes {
		var got []string
		for _, u := range n.queue.Usage()["p"] {
			got = append(got, fmt.Sprintf("%s holds %d, %d wait", u.Tenant, u.Held, u.Waiting))
		}
		slices.Sort(got)
		if strings.Join(got, "; ") != want {
			f.t.Errorf("%s shows %q, want %q", n.Name, got, want)
		}
	}
}

func TestHigherPriorityWaitsForTwoSlotsAtMostUnderAFlood(t *testing.T) {
	longtest.SkipIfShort(t)
	onOneNodeAndThree(t, nil, func(f *sharedFleet) {
		f.start(150, queue.Waiter{Tenant: "job", Class: 9}, time.Second, 0)
		time.Sleep(2 * time.Second)
		f.start(1, queue.Waiter{Tenant: "team", Class: 1}, 500*time.Millisecond, 100*time.Millisecond)
		time.Sleep(floodLasts)
		f.locked(func() {
			f.t.Logf("the team missed %d free slots at most", f.mostMissed["team"])
			if f.mostMissed["team"] > 1 || f.seconds["team"] < floodLasts.Seconds()/2 {
				f.t.Errorf("missed %v slots, and had %v seconds", f.mostMissed, f.seconds)
			}
		})
	})
}

func TestWeightsShareTheSlotsTimeOverAllNodes(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, weight := range []float64{1, 3, 1. / 3} {
		onOneNodeAndThree(t, nil, func(f *sharedFleet) {
			f.start(40, queue.Waiter{Tenant: "chat", Weight: weight}, 250*time.Millisecond, 0)
			time.Sleep(time.Second)
			f.resetFigures()
			f.start(40, queue.Waiter{Tenant: "agents", Weight: 1}, 2*time.Second, 0)
			time.Sleep(floodLasts)
			f.locked(func() {
				all := f.seconds["chat"] + f.seconds["agents"]
				share, due, busy := f.seconds["chat"]/all, weight/(weight+1), all/fleetSlots/floodLasts.Seconds()
				f.t.Logf("chat had %.3f of the time and is due %.3f; the slots were %.3f busy", share, due, busy)
				if math.Abs(share-due) > min(due, 1-due)/10 || busy < 0.95 {
					f.t.Fail()
				}
			})
		})
	}
}

func TestReserveHoldsOverAllNodes(t *testing.T) {
	longtest.SkipIfShort(t)
	onOneNodeAndThree(t, map[string]float64{"team": 25}, func(f *sharedFleet) {
		f.start(30, queue.Waiter{Tenant: "job"}, 300*time.Millisecond, 0)
		f.start(2, queue.Waiter{Tenant: "team", Class: 9}, 20*time.Millisecond, 5*time.Millisecond)
		time.Sleep(queueWait)
		f.locked(func() {
			if f.most["job"] != 6 || f.seconds["job"] < 0.93*6*queueWait.Seconds() || f.seconds["team"] < queueWait.Seconds() {
				f.t.Errorf("held at most %v slots, for %v seconds", f.most, f.seconds)
			}
		})
	})
}

func TestOverrunReserveGetsTheNextFreeSlots(t *testing.T) {
	longtest.SkipIfShort(t)
	onOneNodeAndThree(t, map[string]float64{"team": 50}, func(f *sharedFleet) {
		for i := range uint64(fleetSlots) { // as if nodes had admitted them at once, while they had no scheduler
			f.nodes[0].Core.Loads().Reserve(f.ctx, &ledger.Order{ID: ledger.ID{i + 1}, Candidates: []ledger.Candidate{{Slowness: 1}}})
		}
		time.Sleep(time.Second)
		f.start(30, queue.Waiter{Tenant: "team", Class: 9}, 200*time.Millisecond, 0)
		f.start(5, queue.Waiter{Tenant: "job"}, 200*time.Millisecond, 0)
		time.Sleep(time.Second)
		f.locked(func() {
			if len(f.most) > 0 {
				f.t.Errorf("held %v slots while none was free", f.most)
			}
		})
		for i := range uint64(fleetSlots / 2) {
			f.nodes[0].Core.Loads().Release(ledger.ID{i + 1})
		}
		time.Sleep(queueWait)
		f.locked(func() {
			if f.most["team"] != 4 || f.seconds["team"] < 0.8*4*queueWait.Seconds() || f.most["job"] > 0 {
				f.t.Errorf("held at most %v slots, for %v seconds", f.most, f.seconds)
			}
		})
	})
}

func TestEveryNodeShowsTheUsageOfAll(t *testing.T) {
	longtest.SkipIfShort(t)
	onOneNodeAndThree(t, map[string]float64{"team": 25}, func(f *sharedFleet) {
		f.start(10, queue.Waiter{Tenant: "job"}, 8*time.Second, 0)
		f.start(1, queue.Waiter{Tenant: "team"}, 8*time.Second, 0)
		time.Sleep(5 * time.Second)
		f.wantUsage("job holds 6, 4 wait; team holds 1, 0 wait")
	})
}
