package finding

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvca/state"
)

// This file has the findings about a node that is no full member of its cluster. Such a node has reached no peer, lacks its cluster's
// keys or settings, or goes by what a node has told it that is gone.

// Membership is what a node tells the findings about its place in the cluster. The zero value is a full member's.
type Membership struct {
	// OpenNodes serve every client, although another node requires API keys.
	OpenNodes []string
	// JoinFailure is set if the node has long failed to reach --join, and has never had a peer.
	JoinFailure state.JoinFailure
	// AwaitsKeys says that the node serves backends of its own to every client, and would take its keys from a peer.
	AwaitsKeys bool
	// Orphans are what the node has learned from nodes that are gone.
	Orphans []Orphan
	// Refused are the cluster's settings and tenants that are not in force here.
	Refused []RefusedRules
	// GuardedModel says which model the node lacks for want of an engine's key or certificate, as a clause that begins with "it lacks".
	GuardedModel string
}

// Orphan is something learned whose source is gone: either Backends, or What, which is "settings" or "tenants".
type Orphan struct {
	Source, What string
	Backends     []string
}

// RefusedRules says why a node refuses What, which is "settings" or "tenants", from the node Source.
type RefusedRules struct{ What, Source, Error string }

func membershipFaults(f *Fleet) []Finding {
	m := &f.Settings.Membership
	return slices.Concat(openNodes(m), unjoinedNode(f.Node, m), refusedRules(f.Node, m), missingEngineKey(f.Node, m), orphans(f.Node, m))
}

func openNodes(m *Membership) []Finding {
	if len(m.OpenNodes) == 0 {
		return nil
	}
	verb := "serves"
	if len(m.OpenNodes) > 1 {
		verb = "serve"
	}
	return []Finding{{
		Kind:    OpenNode,
		Problem: fmt.Sprintf("%s %s every client without an API key, while other nodes require keys.", listSome(m.OpenNodes), verb),
		Cost:    "Anyone who reaches such a node gets past the keys, limits and salts of all tenants.",
		Advice:  "Give each such node keys_file, or restart it with learn_settings: true. If it is open on purpose, restart it with learn_settings: false.",
	}}
}

func unjoinedNode(node string, m *Membership) []Finding {
	if m.JoinFailure.Address == "" {
		return nil
	}
	open := ""
	if m.AwaitsKeys {
		open = ", and serves every client without an API key"
	}
	return []Finding{{
		Kind:    NotJoined,
		Problem: fmt.Sprintf("%s has never reached a node of its --join%s. The last error, at %s: %s.", node, open, m.JoinFailure.Address, m.JoinFailure.Error),
		Cost:    "It serves alone, with its own limits, queue and block map, and knows nothing of its cluster's drains and keys.",
		Advice:  "Start the other nodes, check that the address has their gossip port, and let TCP and UDP through to it. The node keeps trying.",
	}}
}

func refusedRules(node string, m *Membership) (found []Finding) {
	for _, r := range m.Refused {
		cost := "It keeps the settings that it had, and follows no further edit."
		if r.What == "tenants" {
			cost = "A tenant that it refuses gets 401 here, and is served by other nodes."
		}
		found = append(found, Finding{
			Kind:    RefusedSettings,
			Problem: fmt.Sprintf("%s refuses %s that it learns from %s: %s.", node, r.What, r.Source, r.Error),
			Cost:    cost,
			Advice:  fmt.Sprintf("Run the release of %s on this node, or change the value on one of the two. This node's log has all faults.", r.Source),
		})
	}
	return found
}

func missingEngineKey(node string, m *Membership) []Finding {
	if m.GuardedModel == "" {
		return nil
	}
	return []Finding{{
		Kind:    MissingEngineKey,
		Problem: fmt.Sprintf("%s can't serve all that its peers serve: %s.", node, m.GuardedModel),
		Cost:    "Requests for that model fail at this node.",
		Advice:  "List that backend on this node with its files, and restart the node with learn_backends: true and learn_settings: true.",
	}}
}

// orphans has one finding for each source that is gone.
func orphans(node string, m *Membership) (found []Finding) {
	bySource := make(map[string][]string)
	for _, o := range m.Orphans {
		what := "the " + o.What
		if len(o.Backends) > 0 {
			what = fmt.Sprintf("the backends (%s)", listSome(o.Backends))
		}
		bySource[o.Source] = append(bySource[o.Source], what)
	}
	for _, source := range slices.Sorted(maps.Keys(bySource)) {
		found = append(found, Finding{
			Kind:    NoLiveSource,
			Problem: fmt.Sprintf("%s keeps %s that it has learned from %s, and no live node is their source.", node, strings.Join(bySource[source], " and "), source),
			Cost:    "No edit of a file reaches them, and they are lost when the last node stops.",
			Advice:  fmt.Sprintf("Start %s or another node with its files. If it runs, check its status, its discovery and its keys_file. kvca backend remove ends a backend that is gone for good.", source),
		})
	}
	return found
}
