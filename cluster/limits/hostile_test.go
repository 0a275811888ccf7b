package limits

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/cmd/kvca/test/simtest/simcluster"
	"kvca/state"
	"kvca/state/ledger"
	"kvca/state/quota"
)

// scriptedNode is a node whose peer and clock are controlled by the test.
type scriptedNode struct {
	*simNode
	now   time.Duration
	heard []frameOf // the frames sent to the peer
}

func (n *scriptedNode) Send(_ string, _ link.Lane, kind byte, body []byte) bool {
	n.heard = append(n.heard, frameOf{kind, body})
	return true
}

func (n *scriptedNode) Wait(_ <-chan struct{}, limit time.Duration) bool {
	n.now += limit
	return false
}
func (n *scriptedNode) RTT(string) time.Duration { return 0 }
func (n *scriptedNode) CloseLink(peer string)    { n.Disconnect(peer) }

func newScriptedNode(t *testing.T) *scriptedNode {
	t.Helper()
	n := &scriptedNode{now: time.Minute}
	n.simNode = newSimNode(t, n, func() time.Duration { return n.now })
	return n
}

// key returns a key that this node owns if own is true, and otherwise one that the peer owns.
func (n *scriptedNode) key(own bool) string {
	for i := 0; ; i++ {
		key := fmt.Sprint("key ", i)
		if (n.host.View().OwnerName(key) == "node") == own {
			return key
		}
	}
}

// pass advances the clock, with ticks and the peer's heartbeats.
func (n *scriptedNode) pass(span time.Duration) {
	for end := n.now + span; n.now < end; n.now += cluster.TickInterval {
		n.Heartbeat("peer")
		n.Tick()
	}
}

func TestAPeersKeysAreBoundedAndForgotten(t *testing.T) {
	n := newScriptedNode(t)
	n.maxKeys = 1000
	ask := quota.Ask{Seq: 1, Limit: quota.Limit{Requests: math.Inf(1), Tokens: 5, Concurrent: 1 << 20}, Need: quota.Amount{Requests: 1, Slots: 1 << 20}}
	for i := range 3000 {
		n.Deliver("peer", wire.QuotaAsk, wire.AppendQuotaAsk(nil, fmt.Sprint("made up ", i), &ask))
	}
	if got := n.count.Load(); got != 750 {
		t.Errorf("%d keys are known, want 750", got)
	}
	answer := n.heard[len(n.heard)-1]
	r := wire.NewReader(answer.body)
	r.QuotaKey()
	if a := r.QuotaGrant(); answer.kind != wire.QuotaGrant || !a.Disputed {
		t.Errorf("the peer was told %+v, want that the key is not here", a)
	}
	l := quota.Limit{Requests: 3}
	n.pass(2 * time.Second)
	admitted := 0
	for range 20 {
		if n.Acquire(context.Background(), n.key(true), l, 1).OK {
			admitted++
			n.Release(n.key(true))
		}
	}
	if admitted != 3 {
		t.Errorf("of a key of this node's own %d are admitted, want 3", admitted)
	}
	n.SetMembers(nil)
	n.Disconnect("peer")
	n.pass(quotaIdle + 10*time.Second)
	if got := n.count.Load(); got != 0 {
		t.Errorf("%d keys are known when the peer is long gone", got)
	}
}

// Slots that a peer claims to hold block a key only while that peer is alive. What the peer claims
// to return can't overfill the bucket.
func TestPeersClaimsOnLimitsEndWhenItLeaves(t *testing.T) {
	n := newScriptedNode(t)
	key, l := n.key(true), quota.Limit{Requests: 10, Concurrent: 4}
	acquire := func() quota.Verdict { return n.Acquire(context.Background(), key, l, 1) }
	n.pass(2 * time.Second)
	if v := acquire(); !v.OK {
		t.Fatalf("%+v", v)
	}
	claim := quota.Report{Held: quota.MaxSlots, Back: quota.Amount{Requests: math.MaxInt64, Tokens: math.MinInt64}}
	n.Deliver("peer", wire.QuotaHeld, wire.AppendQuotaReport(wire.AppendQuotaHeld(nil, 0, false), key, &claim))
	if v := acquire(); v.OK || v.Why != quota.Concurrency {
		t.Errorf("all slots are claimed: %+v", v)
	}
	n.Disconnect("peer")
	for range 2 * simcluster.Lease / cluster.TickInterval {
		n.now += cluster.TickInterval
		n.Tick()
	}
	admitted := 0
	for range 50 {
		if acquire().OK {
			admitted++
			n.Release(key)
		}
	}
	if admitted < 5 || admitted > 11 {
		t.Errorf("%d admitted when the peer is gone, want what was saved up: 11 at most", admitted)
	}
}

// Malformed frames are counted, and unsolicited replies are ignored.
func TestArbitraryQuotaFramesAreHarmless(t *testing.T) {
	n := newScriptedNode(t)
	rng := rand.New(rand.NewPCG(9, 9))
	own, theirs := n.key(true), n.key(false)
	l := quota.Limit{Requests: 100, Tokens: 1000, Concurrent: 10}
	for i := range 20_000 {
		kind := wire.QuotaAsk + byte(rng.IntN(3))
		body := make([]byte, rng.IntN(120))
		for i := range body {
			body[i] = byte(rng.Uint32())
		}
		if key := own; rng.IntN(3) > 0 {
			if kind == wire.QuotaGrant {
				key = theirs
			}
			body = append(wire.AppendBytes(nil, key), body...)
			if kind == wire.QuotaHeld {
				body = append(wire.AppendQuotaHeld(nil, rng.Uint64(), rng.IntN(2) == 0), body...)
			}
		}
		n.Deliver("peer", kind, body)
		if i%10 == 0 {
			n.now += time.Millisecond
			for _, key := range []string{own, theirs} {
				if n.Acquire(context.Background(), key, l, 10).OK {
					n.Settle(key, int64(rng.IntN(20)-10))
					n.Release(key)
				}
			}
		}
		if i%100 == 0 {
			n.Heartbeat("peer")
			n.Tick()
		}
	}
	if n.malformed(t) == 0 {
		t.Error("garbage was not counted")
	}
	for _, s := range n.Status(100) {
		if s.Here.Concurrent != 0 {
			t.Errorf("%+v", s)
		}
	}
}

// A peer of an older version does not support limits. For the keys that it owns, each node enforces
// its own share of the limit. The missing replies don't mark the peer as hung.
func TestNodeUsesItsShareIfTheOwnerIsTooOldForLimits(t *testing.T) {
	n := newScriptedNode(t)
	l := quota.Limit{Requests: 100}
	admitted, began := 0, n.now
	for n.now < began+5*time.Second {
		if v := n.Acquire(context.Background(), n.key(false), l, 1); v.OK {
			admitted++
		} else if !v.Degraded {
			t.Fatalf("%+v", v)
		}
		n.now += time.Millisecond
	}
	if want := 110 + 5*50.0; !near(float64(admitted), want) {
		t.Errorf("%d admitted in 5s, want about %v: the burst, and half of the limit", admitted, want)
	}
	order := &ledger.Order{ID: ledger.ID{1}, ActiveBytes: 512, LoadScale: 1}
	for i := range state.BackendNumber(32) {
		if id := simcluster.BackendID(int(i)); n.host.View().OwnerName(id) == "peer" {
			n.Open(i, id)
			order.Candidates = append(order.Candidates, ledger.Candidate{Backend: i, Slowness: 1})
		}
	}
	n.Loads().Reserve(context.Background(), order)
	if !slices.ContainsFunc(n.heard, func(f frameOf) bool { return f.kind == wire.Reserve }) {
		t.Error("it is not asked for reservations any more")
	}
}

func TestIdleUsersCauseNoReportsAndAreForgotten(t *testing.T) {
	n := newScriptedNode(t)
	limit := quota.Limit{Requests: 5, Tokens: 1000, Concurrent: 2}
	for person := range uint64(1000) {
		key := quota.PersonKey("acme", person)
		n.Acquire(t.Context(), key, limit, 100)
		n.Settle(key, 50)
		n.Release(key)
	}
	n.pass(5 * time.Second)
	n.heard = nil
	n.pass(quotaIdle + 10*time.Second)
	for _, frame := range n.heard {
		if bytes.Contains(frame.body, []byte("acme")) {
			t.Fatalf("the peer still gets frames about idle persons: %q", frame.body)
		}
	}
	if got := n.count.Load(); got != 0 {
		t.Errorf("%d idle persons are still known", got)
	}
}
