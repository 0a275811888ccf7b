package finding

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"kvca/proxy/status/backendstats"
)

// sharedFindings merges the findings that are the same at several nodes.
type sharedFindings []sharedFinding

type sharedFinding struct {
	Finding
	nodes []string
}

// add takes a finding whose Problem does not name the node.
func (s *sharedFindings) add(node string, f Finding) {
	i := slices.IndexFunc(*s, func(known sharedFinding) bool { return known.Problem == f.Problem && known.Cost == f.Cost })
	if i < 0 {
		i = len(*s)
		*s = append(*s, sharedFinding{Finding: f})
	}
	(*s)[i].nodes = append((*s)[i].nodes, node)
}

// list returns the findings, each with a beginning that names its nodes.
func (s *sharedFindings) list(beginning func(nodes []string) string) (found []Finding) {
	for _, f := range *s {
		f.Problem = beginning(f.nodes) + f.Problem
		found = append(found, f.Finding)
	}
	return found
}

// subject begins a sentence with some nodes and the verb that fits their number, as in "gw-1, gw-2
// have ".
func subject(nodes []string, ofOne, ofMany string) string {
	if len(nodes) > 1 {
		return listSome(nodes) + " " + ofMany + " "
	}
	return listSome(nodes) + " " + ofOne + " "
}

// differingNodes has one finding for all peers that differ in the same parts.
func differingNodes(f *Fleet) (found []Finding) {
	peersByParts := make(map[string][]string)
	for _, peer := range slices.Sorted(maps.Keys(f.Differences)) {
		// Peers know the digest of the tenants' settings as keys-file, which a reader would mistake
		// for the keys.
		parts := strings.Replace(strings.Join(f.Differences[peer], ", "), "keys-file", "tenants", 1)
		peersByParts[parts] = append(peersByParts[parts], peer)
	}
	for _, parts := range slices.Sorted(maps.Keys(peersByParts)) {
		peers := peersByParts[parts]
		cost := "How a request is served depends on the node that it reaches."
		switch differences := f.Differences[peers[0]]; {
		case slices.Contains(differences, "keys"):
			cost = "A revoked key may still work at some nodes, and a new one may be rejected there."
		case slices.Contains(differences, "max-active"):
			cost = "All nodes use the --max-active of the cluster's primary, so the other value has no effect."
		case slices.Contains(differences, "session-wait"):
			cost += " Nodes with --session-wait auto queue no sessions, however overloaded the caches are."
		}
		found = append(found, Finding{
			Kind:    NodesDiffer,
			Problem: subject(peers, "differs", "differ") + fmt.Sprintf("from %s in: %s.", f.Node, parts),
			Cost:    cost,
			Advice:  "Give all nodes the same files and flags. kvca config running shows a node's active settings.",
		})
	}
	return found
}

// slowNodes has one finding for the nodes that lack CPU, and one for those whose queues are late
// although they don't.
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
			Problem: fmt.Sprintf("KVCA does not get enough CPU on %s: all its work there is up to %.1f s late.", listSome(starved), worst.Timers.Seconds()),
			Cost:    "Tokens and routing wait for that long, and links to peers may drop although the network is fine.",
			Advice:  "Raise the CPU limit, move other work off that machine, or add nodes.",
		})
	}
	if len(scheduling) > 0 {
		found = append(found, Finding{
			Kind:    SlowNode,
			Problem: fmt.Sprintf("The queue's scheduler on %s can't keep up: it admits requests up to %.1f s late.", listSome(scheduling), worst.Queue.Seconds()),
			Cost:    "Requests of all nodes wait for that long, while engines have capacity.",
			Advice: "One core of one node schedules all engines of a model, so more nodes don't help. " +
				"Give the nodes faster cores, or divide the engines and their traffic between two clusters.",
		})
	}
	return found
}

// SettingsReport is what a node tells the findings about its settings.
type SettingsReport struct {
	// Refusals are the files with changes that are not in effect, by their flags.
	Refusals map[string]backendstats.FileRefusal
	// UnknownModels are the models that settings name and no backend serves, each with its setting:
	// "smoll" in --fallback.
	UnknownModels []string
	// NeedsRestart reports whether a flag, named without dashes, is the node's and can't be changed
	// while it runs. It may be nil.
	NeedsRestart func(flag string) bool
	// Membership is the node's membership in its cluster.
	Membership Membership
}

var flagPattern = regexp.MustCompile(`--[a-z][a-z-]*`)

// restartNote returns a sentence to follow advice that a reload can't put in effect, or "".
func (s *SettingsReport) restartNote(advice string) string {
	var flags []string
	for _, flag := range flagPattern.FindAllString(advice, -1) {
		if s.NeedsRestart != nil && s.NeedsRestart(flag[len("--"):]) && !slices.Contains(flags, flag) {
			flags = append(flags, flag)
		}
	}
	if len(flags) == 0 {
		return ""
	}
	return fmt.Sprintf(" This node needs a restart for a change of %s.", listSome(flags))
}

func unknownModels(f *Fleet) []Finding {
	if len(f.Settings.UnknownModels) == 0 {
		return nil
	}
	return []Finding{{
		Kind:    UnknownModel,
		Problem: fmt.Sprintf("Settings refer to models that no backend serves: %s.", listSome(f.Settings.UnknownModels)),
		Cost:    "Such an alias gets 404, such a fallback is missing in an outage, and such a limit or rule has no effect.",
		Advice: "Correct each name to one that kvca backend list shows, remove it, or add an engine for that model. " +
			"For a retired model, use an alias instead of a fallback. For adapters that are not loaded yet, list a prefix such as acme-*.",
	}}
}

// refusedFiles has one finding for all nodes that have rejected the same file for the same reason.
func refusedFiles(f *Fleet) []Finding {
	var all sharedFindings
	add := func(node string, files backendstats.RefusedFiles) {
		for _, flag := range slices.Sorted(maps.Keys(files)) {
			all.add(node, describeRefusal(flag, files[flag]))
		}
	}
	add(f.Node+" (this node)", f.Settings.Refusals)
	for _, peer := range slices.Sorted(maps.Keys(f.RefusedByPeers)) {
		add(peer, f.RefusedByPeers[peer])
	}
	return all.list(func(nodes []string) string { return subject(nodes, "has", "have") })
}

// describeRefusal returns a finding whose Problem is to follow "NODE has".
func describeRefusal(flag string, r backendstats.FileRefusal) Finding {
	f := Finding{Kind: RefusedFile}
	switch {
	case r.DropsKeys:
		f.Problem = fmt.Sprintf("rejected the latest changes from %s, which remove keys_file.", flag)
		f.Cost = "Keys are still checked, but after a restart every client would be served without one, unless a peer has keys."
		f.Advice = "Restore keys_file. Restart only if you mean to switch API keys off."
	case len(r.NeedRestart) > 0:
		f.Problem = fmt.Sprintf("valid changes from %s, which need a restart: %s.", flag, listSome(r.NeedRestart))
		f.Cost = "The whole edit is postponed until the restart. Later edits still apply."
		f.Advice = "Run kvca config check on the file and restart one node at a time, or revert those changes."
	default:
		f.Problem = fmt.Sprintf("rejected the latest changes from %s, wholly or in part.", flag)
		f.Cost = "The rejected changes are not active, and a restart may fail."
		f.Advice = "Correct the file. The node's log explains each error."
	}
	if len(r.Faults) > 0 {
		f.Problem += fmt.Sprintf(" See %s.", listSome(r.Faults))
	}
	if len(r.HeldBack) > 0 {
		f.Cost += fmt.Sprintf(" These changes are postponed too: %s.", listSome(r.HeldBack))
	}
	return f
}
