package settingsync

import (
	"fmt"
	"maps"
	"slices"
)

// keySet has the short digests of API keys.
type keySet map[string]bool

// document is immutable.
type document struct {
	blob
	text []byte // as it passes between nodes
	keys keySet // empty for settings
}

// candidate is a document that a node has from its own flags and files.
type candidate struct {
	*document
	node       string
	boot       uint64
	precedence Precedence
	// engines has the short digests of the node's engines, sorted.
	engines []string
	// isBlank says that the document sets nothing. That two nodes have it says nothing about them.
	isBlank bool
	// isPartial is Own.IsPartial.
	isPartial bool
	// stamp is version.Stamp.
	stamp int64
	// added has the keys that edits have added while the node ran. It is nil unless such an edit is open.
	added keySet
}

// followEdit makes c the document that its running node has after before.
func (c *candidate) followEdit(before *candidate) {
	if c.Digest == before.Digest {
		c.added = before.added
		c.stamp = before.stamp
		return
	}
	c.added = keySet{}
	for key := range c.keys {
		if !before.keys[key] || before.added[key] {
			c.added[key] = true
		}
	}
}

// record is what a node knows of one kind of document in its cluster. It is not safe for concurrent use.
type record struct {
	inForce  *decision // nil until there is one
	document *document // that of inForce
	history  *history
}

// reach says which sources a node and its peers have links to.
type reach uint8

const (
	followedIsLive reach = iota // the source of the decision in force
	twinIsLive                  // only another source with that document
	noneIsLive
)

// consider puts a candidate in force if the rule says so.
func (r *record) consider(c *candidate, live reach) {
	h := r.history
	h.noteFile(c.node, c.Digest, c.engines)
	if r.inForce == nil {
		r.beginLineage(c)
	}
	r.noteRole(c)
	switch {
	case c.node == r.inForce.Source && r.isSource(c):
		if c.Digest != r.inForce.Digest || c.precedence != r.inForce.Precedence {
			r.putInForce(c)
		}
		r.restoreKeys(c)
		h.settleEdits(c.node)
	case r.outranksSource(c), live != followedIsLive && r.succeedsSource(c, live):
		r.putInForce(c)
		r.restoreKeys(c)
		h.settleEdits(c.node)
	case c.Digest == r.inForce.Digest:
		h.settleEdits(c.node)
	}
	if !h.hasOpenEdit(c.node) {
		c.added = nil
	}
}

func (r *record) beginLineage(c *candidate) {
	r.document = c.document
	r.inForce = &decision{
		blob: c.blob, Source: c.node, Precedence: c.precedence, Lineage: shortDigestOf(fmt.Sprint(c.node, " ", c.boot)), Yields: c.precedence != Configured, Stamp: c.stamp,
	}
}

// noteRole notes whether a candidate's node is a source of the cluster, where that can be told.
func (r *record) noteRole(c *candidate) {
	d, h := r.inForce, r.history
	hasHadDocument := !c.isBlank && (c.Digest == d.Digest || h.isReplaced(c.Digest))
	switch {
	case c.node == d.Source:
		h.raiseRole(d.Lineage, c.node, source)
	case !r.allowsPrecedence(c.precedence):
		h.raiseRole(d.Lineage, c.node, outsider)
	case hasHadDocument, r.isRelated(c) && (!c.isPartial || d.Precedence != Configured):
		h.raiseRole(d.Lineage, c.node, source)
	case r.knowsEngines():
		h.raiseRole(d.Lineage, c.node, outsider)
	}
}

// allowsPrecedence is false for a node that keeps its rules to itself, unless the cluster's source is of that sort too.
func (r *record) allowsPrecedence(precedence Precedence) bool {
	return precedence < Apart || precedence <= r.inForce.Precedence
}

// knowsEngines reports whether the source has told its engines.
func (r *record) knowsEngines() bool {
	return len(r.history.Files[r.inForce.Source].Engines) > 0
}

// isRelated reports whether a candidate shares an engine or a key with the source. Two joined nodes use the same engines.
func (r *record) isRelated(c *candidate) bool {
	for key := range c.keys {
		if r.document.keys[key] && key != anonymousKey {
			return true
		}
	}
	return c.precedence == Joined || slices.ContainsFunc(r.history.Files[r.inForce.Source].Engines, func(engine string) bool {
		_, isShared := slices.BinarySearch(c.engines, engine)
		return isShared
	})
}

// isSource reports whether a candidate's document is meant for the whole cluster. A source that restarts without its backends is no
// longer one. A node counts as one while the engines are not known.
func (r *record) isSource(c *candidate) bool {
	if c.node == r.inForce.Source {
		return c.precedence != Joined || r.inForce.Precedence == Joined
	}
	return r.allowsPrecedence(c.precedence) && r.history.role(r.inForce.Lineage, c.node) != outsider
}

// outranksSource reports whether a candidate takes over from a source that yields.
func (r *record) outranksSource(c *candidate) bool {
	d := r.inForce
	return d.Yields && c.precedence < d.Precedence && (d.Precedence == Joined || !r.history.isReplaced(c.Digest)) && (d.Precedence != LearnsWithBackends || r.isSource(c))
}

// succeedsSource reports whether a candidate takes over from a source that is gone. A file with a revoked key is an old one, even if the
// cluster has never seen it, so it needs an edit on the running node.
//
// A document that was passed over takes over in one case: no node has ever learned the one in force, and none has it any more. So it is
// in a cluster whose nodes all have the files, after a rollout under new names.
func (r *record) succeedsSource(c *candidate, live reach) bool {
	h := r.history
	isUnused := live == noneIsLive && r.inForce.Support != byLearner
	isNew := h.hasOpenEdit(c.node) || !h.hasSeen(c.Digest) || isUnused && !h.isReplaced(c.Digest)
	return c.Digest != r.inForce.Digest && r.isSource(c) && isNew && (c.added != nil || len(h.revokedAmong(c.keys)) == 0)
}

func (r *record) putInForce(c *candidate) {
	h, before := r.history, r.inForce
	next := &decision{
		blob: c.blob, Source: c.node, Precedence: c.precedence, Lineage: before.Lineage, Epoch: before.Epoch + 1, Support: before.Support,
		Yields: c.precedence != Configured && (before.Yields || c.precedence == Apart), Stamp: max(c.stamp, before.Stamp+1),
	}
	if c.Digest != before.Digest {
		h.replace(before.Digest, c.Digest)
	}
	id, startOf := shortDigestOf(fmt.Sprint(c.node, " ", c.boot, " ", next.Lineage, " ", next.Epoch)), ""
	if c.added == nil {
		startOf = c.node
	}
	for key := range r.document.keys {
		if !c.keys[key] {
			h.revoke(key, id, startOf)
		}
	}
	h.raiseRole(next.Lineage, c.node, source)
	r.inForce = next
	r.document = c.document
}

// restoreKeys ends the revocation of the keys that the source's open edit has added. A file that was changed while the node was stopped
// may be an old backup. It restores only the keys that an earlier start of that node has dropped, as one with a wrong file does.
func (r *record) restoreKeys(c *candidate) {
	if c.added != nil || r.history.hasOpenEdit(c.node) {
		r.history.restore(func(key, startOf string) bool { return c.added[key] || c.keys[key] && startOf == c.node })
	}
}

// revokedAtSource returns the keys of a source's own document that the source must refuse.
//
// Say an edit on gw-2 revokes a key while gw-1 is down. gw-1 returns with its old file, and refuses the key too. Two kinds of key are
// spared. One was dropped by a start, so that one node with a wrong file can't lock out the clients of all. The other is back in the
// document in force, in a cluster where no node has ever learned. There, a rollout of new files is the usual way to add a key.
func (r *record) revokedAtSource(c *candidate) keySet {
	revoked := r.history.revokedAmong(c.keys)
	byEdit := r.history.revokedByEdits()
	maps.DeleteFunc(revoked, func(key string, _ bool) bool {
		if r.document.keys[key] {
			return r.inForce.Support != byLearner
		}
		return !byEdit[key]
	})
	return revoked
}
