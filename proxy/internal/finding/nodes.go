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

// refusedFiles has one finding for all nodes that have refused the same files. It leaves the faults to the log. They quote
// the file, and status has more readers than that.
func refusedFiles(f *Fleet) (found []Finding) {
	nodesByFlags := make(map[string][]string)
	if len(f.RefusedFiles) > 0 {
		nodesByFlags[listSome(f.RefusedFiles)] = []string{f.Node + " (this node)"}
	}
	for _, peer := range slices.Sorted(maps.Keys(f.RefusedByPeers)) {
		flags := listSome(f.RefusedByPeers[peer])
		nodesByFlags[flags] = append(nodesByFlags[flags], peer)
	}
	for _, flags := range slices.Sorted(maps.Keys(nodesByFlags)) {
		nodes, refused := nodesByFlags[flags], "has refused what it"
		if len(nodes) > 1 {
			refused = "have refused what they"
		}
		found = append(found, Finding{
			Kind:    RefusedFile,
			Problem: fmt.Sprintf("%s %s last read from %s, wholly or in part.", listSome(nodes), refused, flags),
			Cost:    "What a node has refused is not in force, and a restart may fail.",
			Advice:  "Correct the file. The node's log names each fault, or the setting that needs a restart.",
		})
	}
	return found
}
