package settingsync

import (
	"fmt"
	"slices"
)

// document is immutable.
type document struct {
	blob
	text []byte // as it passes between nodes
}

func newDocument(text []byte) *document { return &document{blobOf(text), text} }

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
}

// record is what a node knows about its cluster's settings. It is not safe for concurrent use.
type record struct {
	inForce  *decision // nil until there is one
	document *document // the document of inForce
	history  *history
}

// reach says which sources a node and its peers have links to.
type reach uint8

const (
	followedIsLive reach = iota // the source of the decision in effect
	twinIsLive                  // only another source with that document
	noneIsLive
)

// consider puts a candidate in effect if the rule says so.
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
		h.settleEdits(c.node)
	case r.outranksSource(c), live != followedIsLive && r.succeedsSource(c, live):
		r.putInForce(c)
		h.settleEdits(c.node)
	case c.Digest == r.inForce.Digest:
		h.settleEdits(c.node)
	}
}

func (r *record) beginLineage(c *candidate) {
	r.document = c.document
	r.inForce = &decision{
		blob: c.blob, Source: c.node, Precedence: c.precedence, Lineage: shortDigestOf(fmt.Sprint(c.node, " ", c.boot)), Yields: c.precedence != Configured,
	}
}

// noteRole notes whether a candidate's node is a source of the cluster, where that can be
// determined.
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

// allowsPrecedence is false for a node that keeps its rules to itself, unless the cluster's source
// is of that sort too.
func (r *record) allowsPrecedence(precedence Precedence) bool {
	return precedence < Apart || precedence <= r.inForce.Precedence
}

// knowsEngines reports whether the source has reported its engines.
func (r *record) knowsEngines() bool {
	return len(r.history.Files[r.inForce.Source].Engines) > 0
}

// isRelated reports whether a candidate shares an engine with the source. Two joined nodes use the
// same engines.
func (r *record) isRelated(c *candidate) bool {
	return c.precedence == Joined || slices.ContainsFunc(r.history.Files[r.inForce.Source].Engines, func(engine string) bool {
		_, isShared := slices.BinarySearch(c.engines, engine)
		return isShared
	})
}

// isSource reports whether a candidate's document is meant for the whole cluster. A source that
// restarts without its backends is no longer one. A node counts as one while the engines are not
// known.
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

// succeedsSource reports whether a candidate takes over from a source that is gone.
//
// A document that was passed over takes over in one case: no node has ever learned the one in
// effect, and none has it any more. That happens in a cluster whose nodes all have the files, after
// a rollout under new names.
func (r *record) succeedsSource(c *candidate, live reach) bool {
	h := r.history
	isUnused := live == noneIsLive && r.inForce.Support != byLearner
	isNew := h.hasOpenEdit(c.node) || !h.hasSeen(c.Digest) || isUnused && !h.isReplaced(c.Digest)
	return c.Digest != r.inForce.Digest && r.isSource(c) && isNew
}

func (r *record) putInForce(c *candidate) {
	h, before := r.history, r.inForce
	next := &decision{
		blob: c.blob, Source: c.node, Precedence: c.precedence, Lineage: before.Lineage, Epoch: before.Epoch + 1, Support: before.Support,
		Yields: c.precedence != Configured && (before.Yields || c.precedence == Apart),
	}
	if c.Digest != before.Digest {
		h.replace(before.Digest, c.Digest)
	}
	h.raiseRole(next.Lineage, c.node, source)
	r.inForce = next
	r.document = c.document
}
