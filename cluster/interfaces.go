package cluster

import (
	"context"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/state"
)

// Each interface here has a real implementation and one for SimNode.

// membership is the part of member.Members that the core uses.
type membership interface {
	Refusals() []state.RefusedNode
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

// peerLink is one link, as link.Peer describes it.
type peerLink interface {
	Name() string
	Boot() uint64
	Hello() link.Hello
	Send(lane link.Lane, kind byte, parts ...[]byte) bool
	Queued(lane link.Lane) int
	Hold()
	Flush()
	Silence() time.Duration
	RTT() time.Duration
	Close(reason error)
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
