package limits

import (
	"context"
	"fmt"
	"testing"
	"time"

	"kvca/state/quota"
)

var thousandTokens = quota.Limit{Tokens: 1000}

func (w *world) three() {
	w.Net.SetStreams(200*time.Microsecond, 0)
	w.Start(3, 1)
	w.Eventually("together", 20*time.Second, w.Together)
	time.Sleep(2 * time.Second)
}

func acquire(n *testNode, key string, tokens int64) quota.Verdict {
	return n.c.Acquire(context.Background(), key, thousandTokens, tokens)
}

// use runs one request that must be admitted.
func use(t *testing.T, n *testNode, key string, booked, used int64, takes time.Duration) {
	t.Helper()
	if v := acquire(n, key, booked); !v.OK {
		t.Fatalf("%s refuses: %+v", n.Name, v)
	}
	time.Sleep(takes)
	n.c.Settle(key, used-booked)
	n.c.Release(key)
	time.Sleep(time.Millisecond)
}

// wantShut checks that all nodes reject the key for about the given time, that their retry delay
// says so, and that the key works afterwards.
func wantShut(t *testing.T, nodes []*testNode, key string, length time.Duration) {
	t.Helper()
	var retry time.Duration
	for _, n := range nodes {
		v := acquire(n, key, 10)
		if retry = v.RetryAfter; v.OK || (retry-length).Abs() > 3*time.Second {
			t.Fatalf("%s says %+v, want a refusal for about %v", n.Name, v, length)
		}
	}
	time.Sleep(retry - 2*time.Second)
	if acquire(nodes[0], key, 10).OK {
		t.Fatal("a request is admitted before the debt is paid")
	}
	time.Sleep(2*time.Second + time.Millisecond)
	if v := acquire(nodes[0], key, 10); !v.OK {
		t.Errorf("after the time that it was told, a client gets %+v", v)
	}
}

func TestDebtIsPaidInFullAndRetryAfterIsTrue(t *testing.T) {
	for name, c := range map[string]struct {
		booked int64
		takes  time.Duration
	}{
		"a large prompt": {60_000, 0},
		"a long answer":  {10, time.Second},
		"an answer that outlasts the owner's memory of the key": {10, quotaIdle + 15*time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, 45, func(w *world) {
				w.three()
				_, others := w.ownerOf("key")
				use(t, others[0], "key", c.booked, 60_000, c.takes)
				wantShut(t, w.Living(), "key", 59*time.Second)
			})
		})
	}
}

func TestRefundUnblocksTheKeyAtOnceOnOtherNodes(t *testing.T) {
	inVirtualTime(t, 46, func(w *world) {
		w.three()
		_, others := w.ownerOf("key")
		use(t, others[0], "key", 4096, 100, 10*time.Millisecond)
		use(t, others[1], "key", 100, 100, 0)
	})
}

func TestDebtOutlastsAHangingOwner(t *testing.T) {
	inVirtualTime(t, 47, func(w *world) {
		w.three()
		owner, others := w.ownerOf("key")
		use(t, others[0], "key", 30_000, 30_000, 0)
		time.Sleep(2 * time.Second)
		owner.Host.Pause()
		if v := acquire(others[0], "key", 30_000); v.OK || !v.Degraded {
			t.Errorf("a node that knows of the debt says %+v", v)
		}
		use(t, others[1], "key", 30_000, 30_000, 0) // this node does not know of the debt
		owner.Host.Resume()
		w.Eventually("the owner is asked again", 5*time.Second, func() string {
			if v := acquire(others[1], "key", 10); v.Degraded {
				return "degraded"
			}
			return ""
		})
		time.Sleep(1100 * time.Millisecond)
		wantShut(t, w.Living(), "key", 55*time.Second)
	})
}

func TestDebtMovesToANodeThatJoins(t *testing.T) {
	inVirtualTime(t, 48, func(w *world) {
		w.three()
		joining := w.Living()[2]
		joining.Kill()
		w.Eventually("two are left", 20*time.Second, w.Together)
		time.Sleep(2 * time.Second)
		began, owners := time.Now(), make(map[string]*testNode)
		for i := range 20 {
			key := fmt.Sprint("key-", i)
			owners[key], _ = w.ownerOf(key)
			use(t, w.Living()[0], key, 60_000, 60_000, 0)
		}
		joining.Host.Restart()
		w.Run(joining, 1)
		w.Eventually("together", 20*time.Second, w.Together)
		time.Sleep(time.Second)
		for key, before := range owners {
			if owner, _ := w.ownerOf(key); owner != before {
				wantShut(t, w.Living(), key, 59*time.Second-time.Since(began))
				return
			}
		}
		t.Fatal("no key has moved")
	})
}

func TestSmallRefundDoesNotUnblockAnOverdrawnKey(t *testing.T) {
	inVirtualTime(t, 51, func(w *world) {
		w.three()
		_, others := w.ownerOf("key")
		use(t, others[0], "key", 5000, 4950, 10*time.Millisecond)
		if v := acquire(others[0], "key", 5000); v.OK {
			t.Error("50 tokens that came back let 5,000 more start, while the key owes 4,000")
		}
	})
}

// A second request arrives while the first waits for the owner. It may find some tokens left, or
// wake first.
func TestRequestThatOverdrawsTheKeyStartsWhateverArrivesWithIt(t *testing.T) {
	for name, c := range map[string]struct {
		rest, second int64
		bothStart    bool
	}{
		"a short request":                   {0, 100, false},
		"a short request that finds a rest": {50, 40, true},
		"another long request":              {0, 3000, false},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, 52, func(w *world) {
				w.three()
				_, others := w.ownerOf("key")
				use(t, others[0], "key", 10+c.rest, 10, 0)
				second := make(chan quota.Verdict)
				time.AfterFunc(100*time.Microsecond, func() { second <- acquire(others[0], "key", c.second) })
				if v := acquire(others[0], "key", 3300); !v.OK {
					t.Errorf("the request for which the owner has booked the tokens gets %+v", v)
				}
				if v := <-second; v.OK != c.bothStart {
					t.Errorf("the second request gets %+v", v)
				}
			})
		})
	}
}
