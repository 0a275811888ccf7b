package limits

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"kvca/cluster"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state/quota"
	"kvca/state/ring"
)

// quotaLoad is the traffic of one key's clients on all nodes.
type quotaLoad struct {
	key     string
	limit   quota.Limit
	service time.Duration
	span    time.Duration
	tick    time.Duration
	// rate returns the arrivals per second at a node.
	rate func(node int, passed time.Duration) float64
	// estimate and used are a request's estimated and actual tokens.
	estimate, used int64

	mu              sync.Mutex
	admitted        []int // by node
	times           []time.Duration
	refused, alone  int
	inUse, most     int
	slotTime        time.Duration
	slotAt, longest time.Duration
}

func evenRate(total float64) func(int, time.Duration) float64 {
	return func(int, time.Duration) float64 { return total / 8 }
}

func onNode(node int, total float64) func(int, time.Duration) float64 {
	return func(n int, _ time.Duration) float64 {
		if n == node {
			return total
		}
		return 0
	}
}

// begin starts clients on the live nodes. They stop after span, or when their node stops.
func (l *quotaLoad) begin(w *world, done *sync.WaitGroup) {
	l.admitted = make([]int, len(w.Nodes))
	began := time.Now()
	for i, n := range w.Nodes {
		if !n.Alive {
			continue
		}
		rng := rand.New(rand.NewPCG(ring.Key(l.key), uint64(i)))
		c, gone := n.c, n.Done
		done.Go(func() {
			next := -rng.ExpFloat64()
			for passed := time.Duration(0); passed < l.span; passed = time.Since(began) {
				select {
				case <-gone:
					return
				case <-time.After(l.tick):
				}
				for next += l.rate(i, passed) * l.tick.Seconds(); next >= 0; next -= rng.ExpFloat64() {
					l.request(c, i, began)
				}
			}
		})
	}
}

func (l *quotaLoad) request(c *Quotas, node int, began time.Time) {
	asked := time.Now()
	v := c.Acquire(context.Background(), l.key, l.limit, l.estimate)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.longest = max(l.longest, time.Since(asked))
	if v.Degraded {
		l.alone++
	}
	if !v.OK {
		l.refused++
		return
	}
	l.admitted[node]++
	l.times = append(l.times, time.Since(began))
	l.use(1, began)
	end := func() {
		l.mu.Lock()
		l.use(-1, began)
		l.mu.Unlock()
		if l.used != l.estimate {
			c.Settle(l.key, l.used-l.estimate)
		}
		c.Release(l.key)
	}
	if l.service == 0 { // a zero-duration timer in a synctest bubble has crashed Go's race detector
		go end()
	} else {
		time.AfterFunc(l.service, end)
	}
}

func (l *quotaLoad) use(n int, began time.Time) {
	now := time.Since(began)
	l.slotTime += time.Duration(l.inUse) * (now - l.slotAt)
	l.slotAt = now
	l.inUse += n
	l.most = max(l.most, l.inUse)
}

// between returns how many requests were admitted in the given period.
func (l *quotaLoad) between(from, to time.Duration) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, at := range l.times {
		if at >= from && at < to {
			n++
		}
	}
	return n
}

// fullest returns the most requests that were admitted in any window of the given length.
func (l *quotaLoad) fullest(window time.Duration) (most int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	first := 0
	for i, at := range l.times {
		for l.times[first] <= at-window {
			first++
		}
		most = max(most, i-first+1)
	}
	return most
}

func near(got, want float64) bool { return got >= 0.95*want && got <= 1.05*want }

func (w *world) eight() {
	w.Net.SetStreams(200*time.Microsecond, 200*time.Microsecond)
	w.Start(8, 1)
	w.Eventually("together", 20*time.Second, w.Together)
	time.Sleep(2 * time.Second) // so that empty buckets have filled
}

// play runs the loads to their end, and calls meanwhile while they run.
func (w *world) play(meanwhile func(), loads ...*quotaLoad) {
	var done sync.WaitGroup
	for _, l := range loads {
		l.tick = max(l.tick, time.Millisecond)
		l.begin(w, &done)
	}
	if meanwhile != nil {
		meanwhile()
	}
	done.Wait()
}

// However the clients are spread over eight nodes, together they get the configured limit.
func TestLimitsHoldOverEightNodes(t *testing.T) {
	longtest.SkipIfShort(t)
	small := &quotaLoad{key: "small", limit: quota.Limit{Requests: 2}, rate: evenRate(30), span: 22 * time.Second, tick: 100 * time.Millisecond}
	large := &quotaLoad{key: "large", limit: quota.Limit{Requests: 10_000, Burst: 200 * time.Millisecond}, rate: evenRate(16_000), span: 2000 * time.Millisecond, tick: 10 * time.Millisecond}
	one := &quotaLoad{key: "one", limit: quota.Limit{Requests: 1000}, rate: onNode(5, 1600), span: 4 * time.Second, tick: 5 * time.Millisecond}
	moving := &quotaLoad{key: "moving", limit: quota.Limit{Requests: 300}, rate: func(n int, passed time.Duration) float64 {
		return onNode(int(passed/time.Second)*3%8, 600)(n, 0)
	}, span: 10 * time.Second, tick: 10 * time.Millisecond}
	slots := &quotaLoad{key: "slots", limit: quota.Limit{Concurrent: 4}, rate: evenRate(160), service: 500 * time.Millisecond, span: 8 * time.Second, tick: 10 * time.Millisecond}
	tokens := &quotaLoad{key: "tokens", limit: quota.Limit{Tokens: 50_000}, estimate: 1000, used: 600, rate: evenRate(160), service: 200 * time.Millisecond, span: 8 * time.Second, tick: 20 * time.Millisecond}
	rates := map[*quotaLoad]float64{small: 2, large: 10_000, one: 1000, moving: 300, tokens: 50_000.0 / 600}
	inVirtualTime(t, 40, func(w *world) {
		w.eight()
		w.play(nil, small, large, one, moving, slots, tokens)
		time.Sleep(time.Second)
	})
	for l, rate := range rates {
		began := min(2*time.Second, l.span/2) // skip the time in which the initial burst is used up
		if want := rate * (l.span - began).Seconds(); !near(float64(l.between(began, l.span)), want) {
			t.Errorf("%s: %d admitted, want about %.0f: %v", l.key, l.between(began, l.span), want, l.admitted)
		}
		if l.alone > 0 {
			t.Errorf("%s: %d decided without the owner", l.key, l.alone)
		}
	}
	mean := slots.slotTime.Seconds() / slots.span.Seconds()
	if slots.most > 4 || mean < 0.95*4 {
		t.Errorf("of 4 slots %.2f are used on average, %d at most: %v", mean, slots.most, slots.admitted)
	}
	t.Logf("slots %.2f of 4; longest wait %v", mean, large.longest)
}

// ownerOf returns the node that owns a key, and the other nodes.
func (w *world) ownerOf(key string) (owner *testNode, others []*testNode) {
	v := w.Living()[0].c.host.View()
	for _, n := range w.Living() {
		if n.Name == v.OwnerName(key) {
			owner = n
		} else {
			others = append(others, n)
		}
	}
	return owner, others
}

// When a key's owner dies, each node enforces its share of the limit until the next owner takes
// over.
func TestAKeysOwnerIsKilled(t *testing.T) {
	longtest.SkipIfShort(t)
	rate := &quotaLoad{key: "rate", limit: quota.Limit{Requests: 200}, rate: evenRate(500), span: 12 * time.Second, tick: 20 * time.Millisecond}
	slow := &quotaLoad{key: "slow", limit: quota.Limit{Requests: 2}, rate: evenRate(40), span: 12 * time.Second, tick: 50 * time.Millisecond}
	slots := &quotaLoad{key: "slots", limit: quota.Limit{Concurrent: 16}, rate: evenRate(100), service: 500 * time.Millisecond, span: 12 * time.Second, tick: 20 * time.Millisecond}
	var killed, taken time.Duration
	inVirtualTime(t, 41, func(w *world) {
		w.eight()
		began := time.Now()
		w.play(func() {
			time.Sleep(4 * time.Second)
			killed = time.Since(began)
			owner, _ := w.ownerOf("rate")
			owner.Kill()
			w.Eventually("somebody else owns", 10*time.Second, w.Together)
			taken = time.Since(began)
		}, rate, slow, slots)
	})
	t.Logf("killed after %v, taken over after %v; rate: %d without the owner", killed, taken, rate.alone)
	if rate.alone == 0 {
		t.Error("nothing was decided without the owner, nor marked so")
	}
	if n := rate.between(killed, taken); float64(n) > 1.05*200*(taken-killed).Seconds()+20 || n == 0 {
		t.Errorf("%d admitted while the owner was away for %v", n, taken-killed)
	}
	end := taken + time.Second
	if n := rate.between(end, rate.span); !near(float64(n), 200*(rate.span-end).Seconds()) {
		t.Errorf("%d admitted in the %v after that", n, rate.span-end)
	}
	if n := rate.between(taken, end); n < 100 {
		t.Errorf("%d admitted in the first second of the new owner", n)
	}
	if n := rate.fullest(time.Second); n > 2*220+30 { // one second of the rate, plus the initial burst
		t.Errorf("%d admitted in one second", n)
	}
	if n, want := float64(slow.between(end, slow.span)), 2*(slow.span-end).Seconds(); n > want+2 || n < want-2 {
		t.Errorf("of 2 requests a second %v in %v", n, slow.span-end)
	}
	if slots.most > 16+8 {
		t.Errorf("%d at once, want 16, and one more for each node at most", slots.most)
	}
}

// The slots that a dead node held are freed when its lease expires.
func TestAHolderOfSlotsIsKilled(t *testing.T) {
	inVirtualTime(t, 42, func(w *world) {
		w.Net.SetStreams(200*time.Microsecond, 0)
		w.Start(3, 1)
		w.Eventually("together", 20*time.Second, w.Together)
		time.Sleep(2 * time.Second)
		_, others := w.ownerOf("key")
		dead, alive := others[0], others[1]
		l := quota.Limit{Concurrent: 4}
		acquire := func(n *testNode) quota.Verdict { return n.c.Acquire(context.Background(), "key", l, 1) }
		for range 3 {
			if v := acquire(dead); !v.OK || v.Degraded {
				t.Fatalf("%+v", v)
			}
		}
		if v := acquire(alive); !v.OK {
			t.Fatalf("the last slot: %+v", v)
		}
		if v := acquire(alive); v.OK || v.Why != quota.Concurrency {
			t.Fatalf("a fifth slot: %+v", v)
		}
		time.Sleep(10 * time.Second) // slots that a live node holds and reports don't expire
		if v := acquire(alive); v.OK {
			t.Fatalf("a fifth slot, later: %+v", v)
		}
		dead.Kill()
		took := w.Eventually("its slots are back", 3*time.Second, func() string {
			if v := acquire(alive); !v.OK || v.Degraded {
				return fmt.Sprintf("%+v", v)
			}
			return ""
		})
		t.Logf("after %v", took)
		for range 2 {
			if v := acquire(alive); !v.OK {
				t.Errorf("%+v", v)
			}
		}
		alive.c.Release("key")
		if v := acquire(alive); !v.OK {
			t.Errorf("after a release: %+v", v)
		}
		if v := acquire(alive); v.OK {
			t.Errorf("a fifth slot, at last: %+v", v)
		}
	})
}

// A partitioned node enforces its share of the limit at first, and the whole limit once it
// considers itself alone. After the partition heals, all nodes share the limit again.
func TestLimitsOverAPartition(t *testing.T) {
	longtest.SkipIfShort(t)
	l := &quotaLoad{key: "key", limit: quota.Limit{Requests: 100}, rate: evenRate(400), span: 26 * time.Second, tick: 40 * time.Millisecond}
	slots := &quotaLoad{key: "slots", limit: quota.Limit{Concurrent: 8}, rate: evenRate(60), service: 300 * time.Millisecond, span: 26 * time.Second, tick: 40 * time.Millisecond}
	var parted, healed, whole time.Duration
	inVirtualTime(t, 43, func(w *world) {
		w.Net.SetStreams(200*time.Microsecond, 0)
		w.Start(4, 1)
		w.Eventually("together", 20*time.Second, w.Together)
		began := time.Now()
		w.play(func() {
			time.Sleep(4 * time.Second)
			parted = time.Since(began)
			w.Net.Partition([]string{"n0", "n1"}, []string{"n2", "n3"})
			time.Sleep(10 * time.Second)
			w.Net.Heal()
			healed = time.Since(began)
			w.Eventually("together again", 20*time.Second, w.Together)
			whole = time.Since(began)
		}, l, slots)
	})
	t.Logf("parted %v, healed %v, whole %v; %d without the owner", parted, healed, whole, l.alone)
	if n := l.between(2*time.Second, parted); !near(float64(n), 100*(parted-2*time.Second).Seconds()) {
		t.Errorf("%d admitted before", n)
	}
	if n := l.between(parted, healed); float64(n) > 2.1*100*(healed-parted).Seconds() {
		t.Errorf("%d admitted by both sides in %v", n, healed-parted)
	}
	from := whole + 2*time.Second
	if n := l.between(from, l.span); !near(float64(n), 100*(l.span-from).Seconds()) {
		t.Errorf("%d admitted in the %v after that", n, l.span-from)
	}
	if slots.most > 16 {
		t.Errorf("%d slots of 8 in use by both sides", slots.most)
	}
}

// An unresponsive owner delays only a few requests, and none by more than the owner budget.
func TestHungOwnerDelaysFewRequestsAndOnlyBriefly(t *testing.T) {
	inVirtualTime(t, 44, func(w *world) {
		w.Net.SetStreams(200*time.Microsecond, 0)
		w.Start(3, 1)
		w.Eventually("together", 20*time.Second, w.Together)
		time.Sleep(time.Second)
		owner, others := w.ownerOf("key")
		owner.Host.Pause()
		l, longest, alone := quota.Limit{Requests: 300}, time.Duration(0), 0
		began := time.Now()
		total := time.Duration(0)
		for time.Since(began) < time.Second {
			asked := time.Now()
			v := others[0].c.Acquire(context.Background(), "key", l, 1)
			total += time.Since(asked)
			longest = max(longest, time.Since(asked))
			if v.Degraded {
				alone++
			}
			time.Sleep(time.Millisecond)
		}
		if most := cluster.HealthyFactor * owner.c.host.OwnerBudget; longest > most {
			t.Errorf("a request waited for %v, want %v at most", longest, most)
		}
		if total > 200*time.Millisecond || alone < 500 {
			t.Errorf("waited for %v in a second, %d decided without the owner", total, alone)
		}
		owner.Host.Resume()
		w.Eventually("the owner is asked again", 5*time.Second, func() string {
			if v := others[0].c.Acquire(context.Background(), "key", l, 1); v.Degraded {
				return "degraded"
			}
			return ""
		})
	})
}

// A burst of requests causes only one call to the owner.
func TestBurstCausesOneCallToTheOwner(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, 45, func(w *world) {
		w.Net.SetStreams(200*time.Microsecond, 0)
		w.Start(2, 1)
		w.Eventually("together", 20*time.Second, w.Together)
		time.Sleep(2 * time.Second)
		_, others := w.ownerOf("key")
		c := others[0].c
		var admitted atomic.Int64
		var done sync.WaitGroup
		for range 200 {
			done.Go(func() {
				if c.Acquire(context.Background(), "key", quota.Limit{Requests: 100, Concurrent: 60}, 1).OK {
					admitted.Add(1)
				}
			})
		}
		done.Wait()
		if n := admitted.Load(); n != 60 {
			t.Errorf("%d admitted, want 60: as many as may be under way", n)
		}
		if n := testutil.ToFloat64(c.metrics.granted) + testutil.ToFloat64(c.metrics.refused); n > 6 {
			t.Errorf("%v questions", n)
		}
		list := c.Status(10)
		if len(list) != 1 || list[0].Owner == others[0].Name || list[0].Here.Concurrent != 60 || list[0].Limit.Requests != 100 || list[0].Cluster != nil {
			t.Errorf("status %+v", list)
		}
		time.Sleep(100 * time.Millisecond)
		owner, _ := w.ownerOf("key")
		if list = owner.c.Status(10); len(list) != 1 || list[0].Cluster == nil || list[0].Cluster.Concurrent < 60 {
			t.Errorf("the owner's status %+v", list)
		}
		for range 60 {
			c.Release("key")
		}
		time.Sleep(2 * quotaIdle)
		for _, n := range w.Nodes {
			if list := n.c.Status(10); len(list) != 0 {
				t.Errorf("%s still knows %+v", n.Name, list)
			}
		}
	})
}

func TestKeysWithinTheirLimitsAreServedWhileNodesChange(t *testing.T) {
	limit := quota.Limit{Requests: 20, Tokens: 20_000, Concurrent: 30, Burst: 2 * time.Second}
	var loads []*quotaLoad
	for i := range 12 { // each key uses most of its limit on one node
		loads = append(loads, &quotaLoad{
			key: fmt.Sprint("team-", i), limit: limit, rate: onNode(0, 12), estimate: 1000, used: 1000,
			service: 500 * time.Millisecond, span: 15 * time.Second, tick: 250 * time.Millisecond,
		})
	}
	inVirtualTime(t, 47, func(w *world) {
		w.Start(4, 1)
		w.Eventually("together", 20*time.Second, w.Together)
		w.play(func() {
			paused := w.Net.Host(w.Nodes[1].Name)
			paused.Pause()
			time.Sleep(time.Second)
			paused.Resume()
			w.Nodes[2].Kill()
			w.Eventually("others own its keys", 12*time.Second, w.Together)
		}, loads...)
		time.Sleep(time.Second)
	})
	alone := 0
	for _, l := range loads {
		alone += l.alone
		if l.refused > 0 {
			t.Errorf("%s: %d requests were refused", l.key, l.refused)
		}
	}
	if alone == 0 {
		t.Error("no key has lost its owner")
	}
}

func TestNodeThatStaysWithoutTheOwnerFallsBackToItsShare(t *testing.T) {
	inVirtualTime(t, 48, func(w *world) {
		w.Start(2, 1)
		w.Eventually("together", 20*time.Second, w.Together)
		k, admitted := new(quotaKey), make(map[time.Duration]int)
		k.share.RecordDemand(0, quota.Limit{Requests: 10}, 1)
		for now := time.Second / 8; now < 3*wholeLimitFor; now += time.Second / 8 {
			if w.Nodes[0].c.decideDegraded(k, now, 1, "timeout").OK {
				admitted[now/wholeLimitFor]++
			}
		}
		if seconds := wholeLimitFor.Seconds(); !near(float64(admitted[0]), 8*seconds) || !near(float64(admitted[2]), 5*seconds) {
			t.Errorf("admitted %v, want all 8 a second at first, and later half of the limit", admitted)
		}
	})
}
