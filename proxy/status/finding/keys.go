package finding

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvca/proxy/status/backendstats"
)

// keyFaults has what is wrong with any node's copy of the cluster's tenants and keys.
func keyFaults(f *Fleet) []Finding {
	var all sharedFindings
	for _, node := range slices.Sorted(maps.Keys(f.NodeFaults)) {
		for _, found := range describeKeyFaults(f.NodeFaults[node].Keys) {
			all.add(node, found)
		}
	}
	return all.list(func(nodes []string) string { return "On " + listSome(nodes) + ", " })
}

// describeKeyFaults returns findings whose Problem is to follow "On NODE,".
func describeKeyFaults(k backendstats.KeyFaults) (found []Finding) {
	if k.DamagedFile != "" {
		found = append(found, Finding{
			Kind:    StateFault,
			Problem: fmt.Sprintf("the state file was damaged at the start, and is kept as %s.", printable(k.DamagedFile)),
			Cost:    "Unless another node had the same state, a revoked key may work again, and a created key may be missing.",
			Advice:  "Check the keys with kvca key list, revoke or create what is wrong, and then delete that file.",
		})
	}
	if k.Unsaved != "" {
		found = append(found, Finding{
			Kind:    StateFault,
			Problem: fmt.Sprintf("the state directory can't be written: %s.", printable(k.Unsaved)),
			Cost:    "The node applies changes of keys, but forgets them when it stops.",
			Advice:  "Make room on the disk, or let the node's user write to the directory. The node tries again every second.",
		})
	}
	if k.Unusable != "" {
		found = append(found, Finding{
			Kind:    RefusedSettings,
			Problem: fmt.Sprintf("some of the cluster's tenants or keys can't be used: %s.", printable(k.Unusable)),
			Cost:    "A tenant or a key that a node can't read gets 401 there.",
			Advice:  "Run the same release on all nodes, or correct that entry in any node's keys file. The node's log has all faults.",
		})
	}
	if ignored := describeIgnored(k); ignored != "" {
		found = append(found, Finding{
			Kind:    KeysNotInForce,
			Problem: fmt.Sprintf("the keys file looked like an old copy at the start, so its changes were not applied (%s).", ignored),
			Cost:    "That is right for a restored backup. If you edited the file on purpose, your changes are missing.",
			Advice:  "Compare the file with kvca key list. Then edit it while the node runs, or copy a current file over it.",
		})
	}
	return found
}

func describeIgnored(k backendstats.KeyFaults) string {
	var parts []string
	for _, part := range []struct {
		what  string
		count int
	}{{"removed keys that still work", k.StillValid}, {"added keys that stay revoked", k.StillRevoked}, {"tenants with other settings", k.OtherTenants}} {
		if part.count > 0 {
			parts = append(parts, fmt.Sprintf("%s: %d", part.what, part.count))
		}
	}
	return strings.Join(parts, "; ")
}
