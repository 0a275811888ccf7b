package settingsync

import (
	"cmp"
	"strings"
)

// Precedence says what a node's own settings are meant for. The lowest counts most.
type Precedence uint8

const (
	// Configured is a node with backends of its own.
	Configured Precedence = iota
	// LearnsWithBackends is a node with backends of its own under --learn-settings.
	LearnsWithBackends
	// Apart is a node under --learn-settings=false. It differs from its cluster on purpose.
	Apart
	// Joined is a node without backends of its own. Its values are usually exceptions for that
	// node.
	Joined
)

// support says which nodes have adopted a lineage's decisions.
type support uint8

const (
	bySourceAlone support = iota
	byPeer
	byLearner // a node serves its clients by them
)

// decision puts one document in effect.
//
// A node that finds no decision among its peers makes a first one, and so begins a lineage. Each
// later decision counts one epoch further. A cluster has two lineages only after a node has started
// without reaching its peers.
type decision struct {
	blob
	// Source is the node that has the document from its own flags and files.
	Source     string     `json:"source"`
	Precedence Precedence `json:"rank"`
	Lineage    string     `json:"lineage"`
	Epoch      uint64     `json:"epoch"`
	Support    support    `json:"support"`
	// Yields says that a node of a better precedence may take over while the source is live. That
	// source has only come first, or has resigned.
	Yields bool `json:"yields,omitempty"`
}

// isBetter reports whether a node should rather hold d than other. Nodes with the same history
// choose the same.
func (d *decision) isBetter(other *decision, h *history) bool {
	return cmp.Or(
		compareLineages(d, other, h),
		cmp.Compare(d.Epoch, other.Epoch),
		cmp.Compare(other.Precedence, d.Precedence),
		strings.Compare(other.Source, d.Source),
		strings.Compare(other.Digest, d.Digest),
		strings.Compare(other.Lineage, d.Lineage),
	) > 0
}

// compareLineages is positive if a's lineage is the cluster's rather than b's, and 0 if only the
// epochs can tell.
func compareLineages(a, b *decision, h *history) int {
	if a.Lineage == b.Lineage {
		return 0
	}
	roleOfA, roleOfB := h.role(b.Lineage, a.Source), h.role(a.Lineage, b.Source)
	return cmp.Or(
		compareBools(roleOfB == outsider, roleOfA == outsider),
		cmp.Compare(a.Support, b.Support),
		compareBools(h.isReplaced(b.Digest), h.isReplaced(a.Digest)),
		// A member of one lineage restarted alone, and began the other.
		compareBools(roleOfB != stranger, roleOfA != stranger),
	)
}

func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}
