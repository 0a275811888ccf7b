package finding

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvca/state"
)

// Membership is what a node tells the findings about its membership in the cluster. The zero value
// is a full member's.
type Membership struct {
	// JoinFailure is set if the node has long failed to reach --join, and has never had a peer.
	JoinFailure state.JoinFailure
	// Orphans are what the node has learned from nodes that are gone.
	Orphans []Orphan
	// Refused is set if the cluster's settings are not in effect here.
	Refused RefusedRules
	// GuardedModel says which model the node lacks because it has no an engine's key or
	// certificate, as a clause that begins with "it lacks".
	GuardedModel string
}

// Orphan is what a node has learned from a node that is gone: Backends, or else the settings.
type Orphan struct {
	Source   string
	Backends []string
}

// RefusedRules says why a node rejects the settings of the node Source. The zero value is for none.
type RefusedRules struct{ Source, Error string }

func membershipFaults(f *Fleet) []Finding {
	m := &f.Settings.Membership
	return slices.Concat(keyFaults(f), unjoinedNode(f.Node, m), refusedRules(f.Node, m.Refused), missingEngineKey(f.Node, m), orphans(f.Node, m))
}

func unjoinedNode(node string, m *Membership) []Finding {
	if m.JoinFailure.Address == "" {
		return nil
	}
	return []Finding{{
		Kind:    NotJoined,
		Problem: fmt.Sprintf("%s has never reached a node of its --join. The last error, at %s: %s.", node, m.JoinFailure.Address, m.JoinFailure.Error),
		Cost:    "It runs standalone, with its own rate limits, queue and block map, and does not get its cluster's drains and API keys.",
		Advice: "Start the other nodes, check that the address has their gossip port, and let TCP and UDP through to it. " +
			"On Kubernetes, the network policy must also allow DNS. The node keeps trying.",
	}}
}

func refusedRules(node string, r RefusedRules) []Finding {
	if r.Error == "" {
		return nil
	}
	return []Finding{{
		Kind:    RefusedSettings,
		Problem: fmt.Sprintf("%s rejects settings that it learns from %s: %s.", node, r.Source, r.Error),
		Cost:    "It keeps its previous settings, and applies no further edit.",
		Advice:  fmt.Sprintf("Run the release of %s on this node, or change the value on one of the two. This node's log lists all errors.", r.Source),
	}}
}

func missingEngineKey(node string, m *Membership) []Finding {
	if m.GuardedModel == "" {
		return nil
	}
	return []Finding{{
		Kind:    MissingEngineKey,
		Problem: fmt.Sprintf("%s can't serve everything that its peers serve: %s.", node, m.GuardedModel),
		Cost:    "Requests for that model fail at this node.",
		Advice:  "List that backend on this node with its files, and restart the node with learn_backends: true and learn_settings: true.",
	}}
}

// orphans has one finding for each source that is gone.
func orphans(node string, m *Membership) (found []Finding) {
	bySource := make(map[string][]string)
	for _, o := range m.Orphans {
		what := "the settings"
		if len(o.Backends) > 0 {
			what = fmt.Sprintf("the backends (%s)", listSome(o.Backends))
		}
		bySource[o.Source] = append(bySource[o.Source], what)
	}
	for _, source := range slices.Sorted(maps.Keys(bySource)) {
		found = append(found, Finding{
			Kind:    NoLiveSource,
			Problem: fmt.Sprintf("%s keeps %s that it has learned from %s, and no running node has them in its configuration.", node, strings.Join(bySource[source], " and "), source),
			Cost:    "They can't be changed by editing a file, and they are lost when the last node stops.",
			Advice:  fmt.Sprintf("Start %s, or another node with its files or its name. If it runs, check its status and its service discovery. kvca backend remove deletes a backend that is gone for good.", source),
		})
	}
	return found
}
