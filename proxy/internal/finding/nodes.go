package finding

import (
	"fmt"
	"maps"
	"slices"
	"strings"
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
