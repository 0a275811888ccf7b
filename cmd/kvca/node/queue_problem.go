package node

import (
	"context"
	"time"

	"kvca/proxy/timing"
)

// checkQueueEvery is how soon a reload of the keys file or of --max-active is noticed.
const checkQueueEvery = 5 * time.Second

// warnQueueProblem warns whenever the tenants' reserves lose their effect. It runs until ctx ends.
func (n *Node) warnQueueProblem(ctx context.Context) {
	warned := ""
	for {
		problem := n.proxy.QueueProblem()
		if problem != "" && problem != warned {
			n.log.Warn("keys file has reserves that can't be kept", "reason", problem)
		}
		warned = problem
		if !timing.Sleep(ctx, checkQueueEvery) {
			return
		}
	}
}
