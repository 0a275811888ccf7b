package cluster

import (
	"context"
	"sync/atomic"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/state"
)

// shared is what all parts of the core use.
type shared struct {
	cfg          Config
	metrics      *metrics
	members      membership
	links        linkManager
	services     services
	waiter       waiter
	peers        peerTable
	backends     backendTable
	flushDue     chan struct{}                   // wakes flushLoop
	live         atomic.Pointer[[]member.Member] // the other live members
	keysRequired atomic.Bool                     // see Cluster.KeysRequired
}

// liveMember returns the other live member of that name, or nil.
func (s *shared) liveMember(name string) *member.Member {
	live := *s.live.Load()
	for i := range live {
		if live[i].Name == name {
			return &live[i]
		}
	}
	return nil
}

// TickInterval is the interval of periodic work. Each tick and each flush also begins a new epoch
// in the ledger. That ages its notes, the loads that owners have sent with their answers: a note
// expires after two epochs, so after two ticks at the latest.
const TickInterval = 50 * time.Millisecond

// Each interface below has a real implementation and one for SimNode.

// membership is the part of member.Members that the core uses.
type membership interface {
	Refusals() []state.RefusedNode
	JoinFailure() state.JoinFailure
	UnreachedJoin() string
	SetJoin(addresses []string) error
	SetKeyPolicy(p member.KeyPolicy)
	Run(ctx context.Context)
	Leave(timeout time.Duration) error
	Members() []member.Member
	Joined() <-chan struct{}
	Address() string
	Publish(f member.Fact)
	SendUpdate(to *member.Member, u *member.Update) error
	Facts() []member.Fact
	Learn(facts []member.Fact)
}

// linkManager is the part of link.Links that the core uses.
type linkManager interface {
	Run(ctx context.Context)
	SetPeers(targets []link.Target)
}

// waiter waits until a channel is signalled, at most for limit.
type waiter interface {
	wait(ctx context.Context, signal <-chan struct{}, limit time.Duration) WaitResult
}

// WaitResult is how a wait ended.
type WaitResult int

const (
	Signalled WaitResult = iota
	TimedOut
	Cancelled
)

// clockWaiter waits by the clock.
type clockWaiter struct{}

func (clockWaiter) wait(ctx context.Context, signal <-chan struct{}, limit time.Duration) WaitResult {
	select {
	case <-signal:
		return Signalled
	case <-time.After(limit):
		return TimedOut
	case <-ctx.Done():
		return Cancelled
	}
}

// The versions of the protocol between nodes that this one speaks.
const (
	minProtocol = 1
	maxProtocol = 1
)
