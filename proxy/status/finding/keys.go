package finding

import (
	"fmt"
	"maps"
	"slices"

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

const exportAdvice = "Replace the file with the output of kvca key export."

// describeKeyFaults returns findings whose Problem is to follow "On NODE,".
func describeKeyFaults(k backendstats.KeyFaults) (found []Finding) {
	if k.Unsaved != "" {
		found = append(found, Finding{
			Kind:    StateFault,
			Problem: fmt.Sprintf("the state directory can't be written: %s.", printable(k.Unsaved)),
			Cost:    "The node applies changes of keys, but forgets them when it stops.",
			Advice:  "Free some disk space, let the node's user write to the directory, or restart with another --state-dir. The node tries again every second.",
		})
	}
	if k.Unusable != "" {
		found = append(found, Finding{
			Kind:    RefusedSettings,
			Problem: fmt.Sprintf("some of the cluster's tenants or keys can't be used: %s.", printable(k.Unusable)),
			Cost:    "A tenant or a key that a node can't read gets 401 there.",
			Advice:  "Run the same release on all nodes, or correct that entry in any node's keys file. The node's log lists all errors.",
		})
	}
	for _, c := range []struct{ names, problem, advice string }{
		{k.StillValid, "the keys file lacks keys that still work", "Run kvca key revoke FINGERPRINT for each key that must not work. " + exportAdvice},
		{k.StillRevoked, "the keys file lists keys that don't work", "Delete their lines, or run kvca key restore FINGERPRINT for a key that should work."},
		{k.OtherTenants, "the keys file has different settings from the cluster for some tenants", exportAdvice + " Then edit what should change. " +
			"If this node should have its own tenants, restart it with --learn-settings=false."},
	} {
		if c.names != "" {
			found = append(found, Finding{
				Kind:    KeysNotInForce,
				Problem: fmt.Sprintf("%s: %s.", c.problem, printable(c.names)),
				Cost:    "The file is out of date, or nodes have started with different files. So the file does not show who has which access.",
				Advice:  c.advice,
			})
		}
	}
	return found
}
