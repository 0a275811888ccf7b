package finding

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvca/state"
)

// Membership is what a node tells the findings about its place in the cluster. The zero value is a full member's.
type Membership struct {
	// KeysConflict is set if a source's keys file has not been in force for a while.
	KeysConflict KeysConflict
	// JoinFailure is set if the node has long failed to reach --join, and has never had a peer.
	JoinFailure state.JoinFailure
	// Orphans are what the node has learned from nodes that are gone.
	Orphans []Orphan
	// Refused are the cluster's settings and tenants that are not in force here.
	Refused []RefusedRules
	// GuardedModel says which model the node lacks for want of an engine's key or certificate, as a clause that begins with "it lacks".
	GuardedModel string
}

// KeysConflict describes the live sources whose keys files are not in force. The zero value is for none.
type KeysConflict struct {
	// Followed is the file of the tenants in force. IsGone says that its node is not live.
	Followed KeysFile
	IsGone   bool
	// Differing have other tenants.
	Differing []KeysFile
	// RevokedKeys has the beginnings of the hashes in Followed that nodes refuse, because an edit has revoked them.
	RevokedKeys []string
}

// KeysFile is a node's keys file. Path is "" if the node has not told it.
type KeysFile struct{ Node, Path string }

// String names the file for a sentence, such as "the keys file /etc/kvca/keys.yaml on gw-1".
func (f KeysFile) String() string {
	if f.Path == "" {
		return "the keys file on " + f.Node
	}
	return fmt.Sprintf("the keys file %s on %s", printable(f.Path), f.Node)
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
	return slices.Concat(revokedKeys(&m.KeysConflict), differingKeys(&m.KeysConflict),
		unjoinedNode(f.Node, m), refusedRules(f.Node, m), missingEngineKey(f.Node, m), orphans(f.Node, m))
}

// differingKeys has one finding for all sources with other tenants than the cluster's.
func differingKeys(c *KeysConflict) []Finding {
	if len(c.Differing) == 0 {
		return nil
	}
	var files []string
	for _, file := range c.Differing {
		files = append(files, file.String())
	}
	f := Finding{
		Kind:    KeysNotInForce,
		Problem: fmt.Sprintf("The cluster's tenants come from %s, and differ from %s.", c.Followed.Node, listSome(files)),
		Cost:    "A revoked key may still work at some nodes, and a new one may be refused there.",
		Advice:  fmt.Sprintf("Edit %s to match %s. To change the cluster's tenants, edit the latter.", listSome(files), c.Followed),
	}
	if len(c.RevokedKeys) > 0 { // or the revoked keys would spread
		f.Advice = fmt.Sprintf("First take the revoked keys out of %s. ", c.Followed) + f.Advice
	}
	if c.IsGone {
		f.Problem = fmt.Sprintf("The cluster's tenants come from %s, which is gone, and differ from %s.", c.Followed.Node, listSome(files))
		f.Advice = fmt.Sprintf("Edit %s while its node runs: the cluster follows that edit. If the file is right as it is, change a key's note.", files[0])
	}
	f.Advice += " If a node has tenants of its own on purpose, restart it with learn_settings: false."
	return []Finding{f}
}

func revokedKeys(c *KeysConflict) []Finding {
	if len(c.RevokedKeys) == 0 {
		return nil
	}
	return []Finding{{
		Kind:    KeysNotInForce,
		Problem: fmt.Sprintf("An earlier edit has revoked %d of the keys in %s.", len(c.RevokedKeys), c.Followed),
		Cost:    "Nodes refuse those keys, but would accept them after all have stopped. Access without a key counts as one.",
		Advice: fmt.Sprintf("Edit %s, and take out what begins with %s. To allow a key again, put it back afterwards while the node runs.",
			c.Followed, listSome(c.RevokedKeys)),
	}}
}

func unjoinedNode(node string, m *Membership) []Finding {
	if m.JoinFailure.Address == "" {
		return nil
	}
	return []Finding{{
		Kind:    NotJoined,
		Problem: fmt.Sprintf("%s has never reached a node of its --join. The last error, at %s: %s.", node, m.JoinFailure.Address, m.JoinFailure.Error),
		Cost:    "It is alone, with its own limits, queue and block map, and knows nothing of its cluster's drains and keys.",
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
			Advice:  fmt.Sprintf("Start %s, or another node with its files or its name. If it runs, check its status, its discovery and its keys_file. kvca backend remove ends a backend that is gone for good.", source),
		})
	}
	return found
}
