package testbed

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// probeTimeout is how long a node may take to say that it is ready.
	probeTimeout = 500 * time.Millisecond
	// maxTimeouts is how many probes in a row may time out before a node counts as down. A node that
	// is not ready, or refuses the connection, is down at once.
	maxTimeouts = 2
)

// Balancer knows which nodes are ready, as a load balancer does. Each node has its
// own asker, since one that is away must not hide the others. Close ends them.
type Balancer struct {
	nodes  []balanced
	stop   context.CancelFunc
	asking sync.WaitGroup
}

// balanced is one node as the balancer sees it; why is nil while it is ready.
type balanced struct {
	addr string
	why  atomic.Pointer[error]
}

// StartBalancer asks the nodes again and again.
func StartBalancer(ctx context.Context, list []*Node, every time.Duration) *Balancer {
	b := &Balancer{nodes: make([]balanced, len(list))}
	ctx, b.stop = context.WithCancel(ctx)
	for i, n := range list {
		b.nodes[i].addr = n.Client
		// A Node is another process after a restart; its addresses stay.
		asker := &Gateway{Name: n.Place.Name, Admin: n.Place.Admin}
		b.asking.Go(func() { b.nodes[i].watch(ctx, asker, every) })
	}
	return b
}

func (n *balanced) watch(ctx context.Context, asker *Gateway, every time.Duration) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	silent := 0
	for {
		ask, done := context.WithTimeout(ctx, probeTimeout)
		err := asker.Ready(ask)
		done()
		switch {
		case err == nil:
			silent = 0
			n.why.Store(nil)
		case !errors.Is(err, context.DeadlineExceeded):
			n.why.Store(&err)
		default:
			if silent++; silent >= maxTimeouts {
				n.why.Store(&err)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// Ready are the addresses at which clients are served now.
func (b *Balancer) Ready() []string {
	var list []string
	for i := range b.nodes {
		if b.nodes[i].why.Load() == nil {
			list = append(list, b.nodes[i].addr)
		}
	}
	return list
}

// Why returns the errors of the nodes that are not ready.
func (b *Balancer) Why() error {
	var faults []error
	for i := range b.nodes {
		if why := b.nodes[i].why.Load(); why != nil {
			faults = append(faults, *why)
		}
	}
	return errors.Join(faults...)
}

// Close ends the askers and waits for them.
func (b *Balancer) Close() {
	b.stop()
	b.asking.Wait()
}
