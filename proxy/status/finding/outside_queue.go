package finding

import (
	"fmt"
	"maps"
	"slices"

	"kvca/proxy/status/backendstats"
)

// nodesOutsideQueue has one finding for all nodes that lack the same scheduler for the same reason.
func nodesOutsideQueue(f *Fleet) (found []Finding) {
	var causes []backendstats.QueueFallback
	nodes := make(map[backendstats.QueueFallback][]string)
	for _, node := range slices.Sorted(maps.Keys(f.NodeFaults)) {
		cause := f.NodeFaults[node].QueueFallback
		if cause.Scheduler == "" {
			continue
		}
		if nodes[cause] == nil {
			causes = append(causes, cause)
		}
		nodes[cause] = append(nodes[cause], node)
	}
	for _, cause := range causes {
		scheduler := printable(cause.Scheduler)
		verb, why := "is", "can't order all waiting requests"
		if len(nodes[cause]) > 1 {
			verb = "are"
		}
		advice := fmt.Sprintf("Give %s the same limits and engines as its peers, and run the same release on all nodes.", scheduler)
		if cause.IsSilent {
			why = "does not answer"
			advice = fmt.Sprintf("Check the CPU of %s and the network to it, or restart it.", scheduler)
		}
		found = append(found, Finding{
			Kind:    OutsideQueue,
			Problem: fmt.Sprintf("%s %s outside the shared queue: the scheduler, %s, %s.", listSome(nodes[cause]), verb, scheduler, why),
			Cost:    "Requests there may wait far longer than at other nodes, and classes and weights hold only within each node.",
			Advice:  advice,
		})
	}
	return found
}
