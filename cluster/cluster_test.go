package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state/ledger"
)

func TestNodesFindEachOther(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, count := range []int{1, 3, 5} {
		t.Run(fmt.Sprint(count), func(t *testing.T) {
			inBubble(t, 1, func(w *world) {
				w.start(count, 8, nil)
				took := w.Eventually("together", 5*time.Second, w.together)
				t.Logf("%d nodes together after %v", count, took)
				for i := range 8 {
					owner := w.Nodes[0].c.Status().Owner(backendID(i))
					for _, n := range w.Nodes {
						if got := n.c.Status().Owner(backendID(i)); got != owner {
							t.Errorf("%s says %s owns %s, n0 says %s", n.Name, got, backendID(i), owner)
						}
					}
				}
			})
		})
	}
}

func TestWhatOneNodeLearnsAllKnow(t *testing.T) {
	inBubble(t, 2, func(w *world) {
		w.start(3, 4, nil)
		w.Eventually("together", 5*time.Second, w.together)
		turn := path(1, 40)
		w.Nodes[0].learn(2, turn[:30])
		time.Sleep(100 * time.Millisecond)
		w.Nodes[1].learn(2, turn)
		time.Sleep(100 * time.Millisecond)
		for _, n := range w.Nodes {
			if got := n.matched(2, turn); got != 40 {
				t.Errorf("%s matches %d of 40 blocks", n.Name, got)
			}
		}
		if why := w.sameMaps(); why != "" {
			t.Error(why)
		}
	})
}

func TestSimultaneousRequestsSpreadEvenly(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Run("3 nodes", func(t *testing.T) { checkBursts(t, 3, 3*TickInterval, 1) })
	t.Run("8 nodes", func(t *testing.T) { checkBursts(t, 8, 3*TickInterval, 1) })
	// Bursts in consecutive ticks count as steady traffic, where owners accept more to save calls.
	t.Run("8 nodes, without a pause", func(t *testing.T) { checkBursts(t, 8, 0, 3) })
}

// checkBursts sends bursts, and checks that each backend's number of requests differs from an even
// share by at most within.
func checkBursts(t *testing.T, nodes int, pause time.Duration, within int) {
	inBubble(t, 3, func(w *world) {
		w.start(nodes, 8, nil)
		w.Eventually("together", 10*time.Second, w.together)
		for round := range 5 {
			counts := make([]int, 8)
			chosen := make(chan int, 40)
			for i := range 40 {
				n := w.Nodes[i%nodes]
				o := n.order(8, -1)
				n.held = append(n.held, o.ID)
				go func() { chosen <- n.loads.Reserve(context.Background(), o).Index }()
			}
			for range 40 {
				counts[<-chosen]++
			}
			for i, n := range counts {
				if n < 5-within || n > 5+within {
					t.Errorf("round %d: %s got %d of 40 on 8 backends, want 5 within %d: %v", round, backendID(i), n, within, counts)
				}
			}
			for _, n := range w.Nodes {
				if n.c.loads.count.degraded.Load() > 0 {
					t.Errorf("%s decided %d alone", n.Name, n.c.loads.count.degraded.Load())
				}
				for len(n.held) > 0 {
					n.release(0)
				}
			}
			w.Eventually("loads zero", time.Second, func() string { return w.loadsAgree(8) })
			time.Sleep(pause)
		}
	})
}

func TestDeadNodesLoadIsDroppedAndItsBackendsGetNewOwners(t *testing.T) {
	inBubble(t, 4, func(w *world) {
		w.start(3, 8, nil)
		w.Eventually("together", 5*time.Second, w.together)
		for i := range 60 {
			w.Nodes[i%3].reserve(8, -1)
		}
		w.Eventually("loads agree", time.Second, func() string { return w.loadsAgree(8) })
		w.Nodes[2].kill()
		gone := w.Eventually("its load is gone", 2*time.Second, func() string { return w.loadsAgree(8) })
		owned := w.Eventually("its slice is owned", 6*time.Second, w.together)
		t.Logf("load gone after %v, owned after %v", gone, owned)
		w.Eventually("books exact", 3*time.Second, w.exact)
		w.Nodes[2].restart(8)
		w.Eventually("back", 8*time.Second, w.together)
		w.Eventually("maps equal", 5*time.Second, w.sameMaps)
	})
}

func TestAStoppedOwnerDelaysNobodyBeyondTheBudget(t *testing.T) {
	inBubble(t, 5, func(w *world) {
		w.start(3, 8, nil)
		w.Eventually("together", 5*time.Second, w.together)
		w.Nodes[2].Host.Pause()
		var longest time.Duration
		for i := range 400 {
			n := w.Nodes[i%2]
			began := time.Now()
			n.reserve(8, i%8)
			longest = max(longest, time.Since(began))
			if len(n.held) > 20 {
				n.release(0)
			}
			time.Sleep(10 * time.Millisecond)
		}
		if longest > (HealthyFactor+1)*defaultBudget {
			t.Errorf("a request waited for %v", longest)
		}
		w.Nodes[2].Host.Resume()
		w.Eventually("healed", 20*time.Second, w.together)
		w.Eventually("books exact", 5*time.Second, w.exact)
		w.Eventually("loads agree", 5*time.Second, func() string { return w.loadsAgree(8) })
	})
}

// Even with a long OwnerBudget, a node waits for an owner only until the link to it times out.
func TestWaitForAnOwnerEndsWhenItsLinkTimesOut(t *testing.T) {
	inBubble(t, 27, func(w *world) {
		w.start(2, 8, func(c *Config) { c.OwnerBudget = time.Second })
		w.Eventually("together", 5*time.Second, w.together)
		w.Nodes[1].Host.Pause()
		var longest time.Duration
		for range 50 {
			began := time.Now()
			w.Nodes[0].reserve(8, -1)
			longest = max(longest, time.Since(began))
		}
		if longest > lease+100*time.Millisecond {
			t.Errorf("a request waited for %v", longest)
		}
		w.Nodes[1].Host.Resume()
		w.Eventually("healed", 20*time.Second, w.together)
		w.Eventually("books exact", 5*time.Second, w.exact)
	})
}

func TestAPartitionHeals(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 6, func(w *world) {
		w.start(3, 8, nil)
		w.Eventually("together", 5*time.Second, w.together)
		w.Net.Partition([]string{"n0", "n1"}, []string{"n2"})
		for i := range 300 {
			n := w.Nodes[i%3]
			b, _ := n.reserve(8, -1)
			n.learn(b, path(uint64(100+i), 20))
			if len(n.held) > 5 {
				n.release(0)
			}
			time.Sleep(100 * time.Millisecond)
		}
		w.Net.Heal()
		whole := w.Eventually("together again", 20*time.Second, w.together)
		maps := w.Eventually("maps equal", 20*time.Second-whole, w.sameMaps)
		w.Eventually("books exact", 20*time.Second-whole-maps, w.exact)
		w.Eventually("loads agree", time.Second, func() string { return w.loadsAgree(8) })
		t.Logf("together after %v, maps equal after %v more", whole, maps)
	})
}

func TestANewNodeIsReadyOnlyWhenItKnowsWhatOthersKnow(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 7, func(w *world) {
		w.start(2, 4, nil)
		w.Eventually("together", 5*time.Second, w.together)
		for i := range 500 {
			w.Nodes[i%2].learn(i%4, path(uint64(i), 60))
		}
		n := &testNode{w: w, Process: w.NewProcess("n2")}
		w.Nodes = append(w.Nodes, n)
		n.run(4)
		w.Eventually("ready", 5*time.Second, func() string {
			if n.c.Ready() {
				return ""
			}
			return "not yet"
		})
		for i := range 500 {
			if got := n.matched(i%4, path(uint64(i), 60)); got != 60 {
				t.Fatalf("ready, and matches %d of 60 blocks of chain %d", got, i)
			}
		}
	})
}

// A node that has not heard of a restart yet still sends blocks of the old generation.
func TestBlocksFromBeforeARestartAreIgnored(t *testing.T) {
	inBubble(t, 8, func(w *world) {
		w.start(2, 2, nil)
		w.Eventually("together", 5*time.Second, w.together)
		late, informed := w.Nodes[0], w.Nodes[1]
		late.Host.SetStreamDelay(100 * time.Millisecond)
		turn := path(9, 30)
		late.learn(0, turn)
		late.learn(1, turn)
		time.Sleep(50 * time.Millisecond)
		informed.c.Restarted(informed.fleet.number("b1"))
		time.Sleep(time.Second)
		if kept, restarted := informed.matched(0, turn), informed.matched(1, turn); kept != 30 || restarted != 0 {
			t.Errorf("%d blocks on the backend that kept running, and %d on the restarted one; want 30 and 0", kept, restarted)
		}
	})
}

func TestARestartedBackendIsEmptyEverywhere(t *testing.T) {
	inBubble(t, 8, func(w *world) {
		w.start(3, 4, nil)
		w.Eventually("together", 5*time.Second, w.together)
		turn := path(9, 30)
		w.Nodes[0].learn(1, turn)
		w.Nodes[0].learn(2, turn)
		time.Sleep(100 * time.Millisecond)
		w.Nodes[1].c.Restarted(w.Nodes[1].fleet.number("b1"))
		w.Eventually("void everywhere", 2*time.Second, func() string {
			for _, n := range w.Nodes {
				if n.matched(1, turn) != 0 || n.matched(2, turn) != 30 {
					return fmt.Sprintf("%s matches %d and %d", n.Name, n.matched(1, turn), n.matched(2, turn))
				}
			}
			return ""
		})
		w.Nodes[2].learn(1, turn)
		time.Sleep(17 * time.Second)                          // an idle backend's metrics are scraped only this often
		w.Nodes[0].c.Restarted(w.Nodes[0].fleet.number("b1")) // the same restart, seen later
		w.Nodes[2].c.Restarted(w.Nodes[2].fleet.number("b1"))
		time.Sleep(500 * time.Millisecond)
		for _, n := range w.Nodes {
			if got := n.matched(1, turn); got != 30 {
				t.Errorf("%s matches %d of 30 blocks learned after the restart", n.Name, got)
			}
			if got := n.c.Status().Generation("b1"); got != 1 {
				t.Errorf("%s counts generation %d for one restart", n.Name, got)
			}
		}
	})
}

func TestDuplicateNodeNameDoesNotSplitTheCluster(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 10, func(w *world) {
		w.start(2, 3, nil)
		w.Eventually("together", 5*time.Second, w.together)
		w.learns = true
		double := &testNode{w: w, Process: simtest.Process{Name: "n0", Host: w.Net.Host("double")}}
		w.Nodes = append(w.Nodes, double)
		double.run(0)
		time.Sleep(20 * time.Second)
		double.kill()
		if why := w.together(); why != "" {
			t.Errorf("a second n0 has parted the cluster: %s", why)
		}
		w.Nodes[1].reserve(3, -1)
		if n := w.Nodes[1].c.loads.count.degraded.Load(); n != 0 {
			t.Errorf("%d degraded decisions", n)
		}
	})
}

// A node that arrives while all holder numbers are in use is admitted once one is free.
func TestNodeJoinsOnceAHolderNumberIsFree(t *testing.T) {
	inBubble(t, 26, func(w *world) {
		log := &lines{}
		w.log = slog.New(slog.NewTextHandler(log, nil))
		w.start(1, 4, nil)
		n0 := w.Nodes[0]
		for i := 1; i < ledger.MaxHolders; i++ { // departed peers with long leases use up all numbers
			p := n0.c.peers.getOrCreate(fmt.Sprint("gone-", i))
			p.mu.Lock()
			p.leased, p.lastSeen = true, n0.c.cfg.Now()+20*time.Second
			p.mu.Unlock()
		}
		n1 := &testNode{w: w, Process: w.NewProcess("n1")}
		w.Nodes = append(w.Nodes, n1)
		n1.run(4)
		time.Sleep(15 * time.Second)
		if w.together() == "" {
			t.Fatal("there was a number left")
		}
		if n := log.count("node joins as soon as"); n != 1 {
			t.Errorf("that a node is left out was said %d times, want once", n)
		}
		w.Eventually("together", 15*time.Second, w.together)
	})
}
