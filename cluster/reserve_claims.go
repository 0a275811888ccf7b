package cluster

import (
	"context"
	"maps"
	"sync"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
)

const (
	// maxClaimedKeys bounds a home's table. While it is full, every new claim counts as the first.
	maxClaimedKeys = 1 << 15
	// claimPollEvery is how often a copy looks for the first request's announcement.
	claimPollEvery = time.Millisecond
	// maxHomes is the number of homes that one claim tries.
	maxHomes = 2
)

// claimTable counts the recent claims whose home is this node.
//
// A claim keeps copies of a large new prompt that arrive at different nodes from going to different
// backends. A claim's keys are hashes of the prompt. keys[0] stands for the new text and identifies
// the claim. The further keys are of ever longer prefixes, so their counts show how much of the
// prompt the earlier claims share.
type claimTable struct {
	mu     sync.Mutex
	counts map[claimKey]claimCount
}

// claimKey is one key of the claims that start with first.
type claimKey struct{ first, key uint64 }

type claimCount struct {
	claims  uint32
	expires time.Duration
}

// add counts a claim. The first one holds for lifetime.
func (t *claimTable) add(keys []uint64, now, lifetime time.Duration) (result wire.ClaimResult) {
	t.mu.Lock()
	defer t.mu.Unlock()
	expires := t.counts[claimKey{keys[0], keys[0]}].expires
	first := now >= expires
	if first {
		expires = now + lifetime
	}
	for _, key := range keys {
		count, known := t.counts[claimKey{keys[0], key}]
		if count.expires != expires {
			count.claims = 0
		}
		if !first {
			result.Earlier = append(result.Earlier, count.claims)
		}
		if known || len(t.counts) < maxClaimedKeys {
			t.counts[claimKey{keys[0], key}] = claimCount{count.claims + 1, expires}
		}
	}
	result.Remaining = expires - now
	return result
}

func (t *claimTable) removeExpired(now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.counts, func(_ claimKey, c claimCount) bool { return now >= c.expires })
}

// claimCalls are this node's claims in flight to one home: at most one for each request.
type claimCalls struct {
	mu      sync.Mutex
	last    uint64
	waiting map[uint64]*claimCall
}

type claimCall struct {
	answered chan struct{}
	result   wire.ClaimResult // valid once answered is signalled
}

func (c *claimCalls) add(call *claimCall) (number uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waiting == nil {
		c.waiting = make(map[uint64]*claimCall)
	}
	c.last++
	c.waiting[c.last] = call
	return c.last
}

// remove returns the call of that number once, and nil afterwards.
func (c *claimCalls) remove(number uint64) *claimCall {
	c.mu.Lock()
	defer c.mu.Unlock()
	call := c.waiting[number]
	delete(c.waiting, number)
	return call
}

// HasPeers reports whether the cluster has other live nodes.
func (l *Loads) HasPeers() bool { return !l.owners.view.Load().alone() }

// NodeCount returns the number of live nodes, this one included.
func (l *Loads) NodeCount() int { return l.owners.view.Load().Size() }

// claimLifetime is enough for the first request to get its answer, reserve and be announced.
func (l *Loads) claimLifetime() time.Duration {
	return 5*HealthyFactor*l.cfg.OwnerBudget + l.cfg.FlushEvery
}

// Claim claims keys[0] at its home node. It returns nil for the first claim, and if no home
// answers. A later claim waits until placed returns true, at most for the rest of the first one's
// lifetime (125 ms by default). It returns how many earlier claims had each of the 1 to
// wire.MaxClaimKeys keys.
func (l *Loads) Claim(ctx context.Context, keys []uint64, placed func() bool) (earlier []uint32) {
	result, answered := l.claimAtHome(ctx, keys)
	if !answered {
		l.metrics.claims.WithLabelValues("unanswered").Inc()
		return nil
	}
	if len(result.Earlier) != len(keys) { // the first claim gets no counts
		l.metrics.claims.WithLabelValues("first").Inc()
		return nil
	}
	outcome := "copy"
	deadline := l.cfg.Now() + min(result.Remaining, l.claimLifetime())
	for polls := l.claimLifetime() / claimPollEvery; !placed(); polls-- {
		if polls == 0 || l.cfg.Now() >= deadline || l.waiter.wait(ctx, nil, claimPollEvery) == Cancelled {
			outcome = "expired"
			break
		}
	}
	l.metrics.claims.WithLabelValues(outcome).Inc()
	return result.Earlier
}

// claimAtHome asks the first responsive node in the key's rendezvous order. All nodes pass over a
// late one to the same next one.
func (l *Loads) claimAtHome(ctx context.Context, keys []uint64) (result wire.ClaimResult, answered bool) {
	v := l.owners.view.Load()
	home := -1
	for tries := 0; tries < maxHomes && !answered && ctx.Err() == nil; tries++ {
		late := home
		home = v.ring.IndexAmong(keys[0], func(i int) bool { return i == v.self || i != late && l.canBeHome(v.peers[i]) })
		if home == v.self {
			return l.claims.add(keys, l.cfg.Now(), l.claimLifetime()), true
		}
		result, answered = l.askHome(ctx, v.peers[home], keys)
	}
	return result, answered
}

func (l *Loads) canBeHome(p *Peer) bool {
	if p == nil || !p.Linked() {
		return false
	}
	twoRoundTrips, _ := p.MinWait()
	return twoRoundTrips/2 < HealthyFactor*l.cfg.OwnerBudget && !p.health.Hung(l.cfg.Now())
}

func (l *Loads) askHome(ctx context.Context, p *Peer, keys []uint64) (result wire.ClaimResult, answered bool) {
	call := &claimCall{answered: make(chan struct{}, 1)}
	number := p.claims.add(call)
	defer p.claims.remove(number)
	asked := l.cfg.Now()
	if !p.Send(link.Urgent, wire.Claim, wire.AppendClaim(nil, number, keys)) {
		return result, false
	}
	switch l.waiter.wait(ctx, call.answered, p.health.Timeout(l.cfg.OwnerBudget)) {
	case Signalled:
		return call.result, true
	case TimedOut:
		p.health.RecordMiss(asked, l.cfg.Now())
	}
	return result, false
}

// handleClaim answers a Claim frame as the home.
func (l *Loads) handleClaim(p *Peer, r *wire.Reader) {
	number, keys := r.Claim()
	if r.Bad() {
		p.Malformed(wire.Claim)
		return
	}
	result := l.claims.add(keys, l.cfg.Now(), l.claimLifetime())
	p.Send(link.Urgent, wire.Claimed, wire.AppendClaimResult(nil, number, result))
}

// handleClaimed passes a home's answer to its caller.
func (l *Loads) handleClaimed(p *Peer, r *wire.Reader) {
	number, result := r.ClaimResult()
	if r.Bad() {
		p.Malformed(wire.Claimed)
		return
	}
	p.health.RecordAnswer()
	if call := p.claims.remove(number); call != nil {
		call.result = result
		state.Wake(call.answered)
	}
}
