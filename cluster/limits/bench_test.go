package limits

import (
	"context"
	"testing"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/quota"
)

// grantingPeer is a peer that owns every key, and grants every request at once.
type grantingPeer struct {
	n       *simNode
	answers [][]byte
}

func (g *grantingPeer) Send(_ string, _ link.Lane, kind byte, body []byte) bool {
	if kind == wire.QuotaAsk {
		r := wire.NewReader(body)
		key, a := string(r.QuotaKey()), r.QuotaAsk()
		answer := wire.QuotaAnswer{Grant: quota.Grant{Seq: a.Seq, Limit: a.Limit, Given: a.Want}}
		g.answers = append(g.answers, wire.AppendQuotaGrant(nil, key, &answer))
	}
	return true
}

func (g *grantingPeer) Wait(<-chan struct{}, time.Duration) bool {
	for _, body := range g.answers {
		g.n.Deliver("peer", wire.QuotaGrant, body)
	}
	g.answers = g.answers[:0]
	return true
}
func (g *grantingPeer) RTT(string) time.Duration { return 0 }
func (g *grantingPeer) CloseLink(string)         {}

func newGenerous(tb testing.TB) (n *simNode, key string) {
	tb.Helper()
	g := &grantingPeer{}
	g.n = newSimNode(tb, g, nil)
	for _, key = range []string{"a", "b", "c", "d", "e", "f", "g"} {
		if g.n.host.View().OwnerName(key) == "peer" {
			break
		}
	}
	return g.n, key
}

// The request fits into the allowance that this node already has, as nearly all requests do.
func BenchmarkAcquireInHand(b *testing.B) {
	n, key := newGenerous(b)
	l := quota.Limit{Requests: 1e9, Tokens: 1e12, Concurrent: 1000}
	b.ReportAllocs()
	for b.Loop() {
		if v := n.Acquire(context.Background(), key, l, 100); !v.OK || v.Degraded {
			b.Fatalf("%+v", v)
		}
		n.Release(key)
	}
}

// The request arrives at the node that owns the key, which is also the case on a standalone node.
func BenchmarkAcquireAtTheOwner(b *testing.B) {
	n, key := newGenerous(b)
	n.SetMembers(nil)
	l := quota.Limit{Requests: 1e9, Tokens: 1e12, Concurrent: 1000}
	time.Sleep(10 * time.Millisecond)
	b.ReportAllocs()
	for b.Loop() {
		if v := n.Acquire(context.Background(), key, l, 100); !v.OK || v.Degraded {
			b.Fatalf("%+v", v)
		}
		n.Release(key)
	}
}

func TestAcquireFromTheLocalAllowanceAllocatesNothing(t *testing.T) {
	n, key := newGenerous(t)
	l := quota.Limit{Requests: 1e6, Tokens: 1e9, Concurrent: 1000}
	n.Acquire(context.Background(), key, l, 100)
	s := n.shard(key)
	k := s.keys[key]
	a := k.share.Ask(n.host.Now(), 0, quota.Amount{})
	k.share.Apply(n.host.Now(), &quota.Grant{Seq: a.Seq, Limit: l, Given: quota.Amount{Requests: 1e5, Tokens: 1e8, Slots: 10}})
	if got := testing.AllocsPerRun(1000, func() {
		n.Acquire(context.Background(), key, l, 100)
		n.Settle(key, -5)
		n.Release(key)
	}); got != 0 {
		t.Errorf("%v allocations", got)
	}
}
