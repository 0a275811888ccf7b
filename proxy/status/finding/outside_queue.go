package finding

import (
	"fmt"
	"maps"
	"slices"
)

// nodesOutsideQueue has one finding for all nodes that lack the same scheduler for the same reason.
func nodesOutsideQueue(f *Fleet) []Finding {
	var all sharedFindings
	for _, node := range slices.Sorted(maps.Keys(f.NodeFaults)) {
		cause := f.NodeFaults[node].QueueFallback
		if cause.Scheduler == "" {
			continue
		}
		scheduler := printable(cause.Scheduler)
		why := "can't order all waiting requests"
		advice := fmt.Sprintf("Give %s the same limits, --session-wait and engines as its peers, and run the same release on all nodes.", scheduler)
		if cause.IsSilent {
			why = "does not respond"
			advice = fmt.Sprintf("Check the CPU of %s and the network to it, or restart it.", scheduler)
		}
		all.add(node, Finding{
			Kind:    OutsideQueue,
			Problem: fmt.Sprintf("outside the shared queue: the scheduler, %s, %s.", scheduler, why),
			Cost:    "Requests there may wait far longer than at other nodes, and priority classes and weights apply only within each node.",
			Advice:  advice,
		})
	}
	return all.list(func(nodes []string) string { return subject(nodes, "is", "are") })
}
