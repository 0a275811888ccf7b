package finding

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvca/proxy/internal/backendstats"
)

// differingNodes has one finding for all peers that differ in the same parts.
func differingNodes(f *Fleet) (found []Finding) {
	peersByParts := make(map[string][]string)
	for _, peer := range slices.Sorted(maps.Keys(f.Differences)) {
		// Peers know the digest of the tenants' settings as keys-file, which a reader would take for the keys.
		parts := strings.Replace(strings.Join(f.Differences[peer], ", "), "keys-file", "tenants", 1)
		peersByParts[parts] = append(peersByParts[parts], peer)
	}
	for _, parts := range slices.Sorted(maps.Keys(peersByParts)) {
		peers := peersByParts[parts]
		verb, cost := "differs", "How a request is served depends on the node that it reaches."
		if len(peers) > 1 {
			verb = "differ"
		}
		if slices.Contains(f.Differences[peers[0]], "keys") {
			cost = "A revoked key may still work at some nodes, and a new one may be refused there."
		}
		found = append(found, Finding{
			Kind:    NodesDiffer,
			Problem: fmt.Sprintf("%s %s from %s in: %s.", listSome(peers), verb, f.Node, parts),
			Cost:    cost,
			Advice:  "Give all nodes the same files and flags. kvca config running shows what a node has in force.",
		})
	}
	return found
}

// slowNodes has one finding for the nodes that lack CPU, and one for those whose queues are late although they don't.
func slowNodes(f *Fleet) (found []Finding) {
	var starved, scheduling []string
	var worst backendstats.Lag
	for _, node := range slices.Sorted(maps.Keys(f.Lags)) {
		if l := f.Lags[node]; l.Timers > 0 {
			starved = append(starved, node)
			worst.Timers = max(worst.Timers, l.Timers)
		} else {
			scheduling = append(scheduling, node)
			worst.Queue = max(worst.Queue, l.Queue)
		}
	}
	if len(starved) > 0 {
		found = append(found, Finding{
			Kind:    SlowNode,
			Problem: fmt.Sprintf("KVCA lacks CPU on %s: all its work there is up to %.1f s late.", listSome(starved), worst.Timers.Seconds()),
			Cost:    "Tokens and routing wait for that long, and links to peers may drop although the network is fine.",
			Advice:  "Raise the CPU limit, move other work off that machine, or add nodes.",
		})
	}
	if len(scheduling) > 0 {
		found = append(found, Finding{
			Kind:    SlowNode,
			Problem: fmt.Sprintf("The queue's scheduler on %s can't keep up: it admits requests up to %.1f s late.", listSome(scheduling), worst.Queue.Seconds()),
			Cost:    "Requests of all nodes wait for that long, while engines have room.",
			Advice: "One core of one node schedules all engines of a model, so more nodes don't help. " +
				"Give the nodes faster cores, or divide the engines and their traffic between two clusters.",
		})
	}
	return found
}
