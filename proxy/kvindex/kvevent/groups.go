package kvevent

import (
	"math/bits"
)

// Groups finds out which of a source's KV cache groups is the main one, whose blocks show how long
// a prefix is cached. All groups identify their blocks by the same hashes, so an event of another
// group must not be applied, least of all a removal.
//
// The main group is the lowest with a kind of full attention. vLLM 0.20 and 0.21 number groups
// without saying their kind: as long as no kind is known, it is the lowest group whose stored
// tokens always filled its blocks. Sliding windows leave holes sooner or later. Such a guess may
// turn out wrong, or a lower group come later. The main group then changes, at most a few times in
// a source's life.
//
// The zero value knows nothing. It is pure, and belongs to the source's goroutine.
type Groups struct {
	// These have one bit for each group. seen has stored blocks. prefix has reported a kind of full
	// attention, and other another kind. sparse has reported no kind, and has stored tokens that
	// did not fill their blocks.
	seen, prefix, other, sparse uint64
	// main is the main group's number plus one, or 0 if there is none.
	main int
}

// MaxGroups is how many KV cache groups of a source are distinguished. Models have a handful.
// Events of further groups are not applied.
const MaxGroups = 64

// prefixKinds are the kinds of attention whose blocks tell how long a cached
// prefix is: a block is there exactly as long as it can be hit.
var prefixKinds = map[string]bool{"full_attention": true, "mla_attention": true, "sink_full_attention": true}

// Filter learns from an event and reports whether to apply it to the index. If reset is true, the
// earlier events belonged to another group and the caller must reset the source first. Partial
// spans and odd block sizes in the main group are let through, since the index needs them to handle
// their removal.
func (g *Groups) Filter(e *Event) (apply, reset bool) {
	if e.Kind == Cleared {
		return true, false
	}
	if e.Remote || e.Group >= MaxGroups {
		return false, false
	}
	if e.Group < 0 { // the event names no group
		return e.SpecKind == "" || prefixKinds[e.SpecKind], false
	}
	before := g.main
	if e.Kind == Stored {
		g.learn(e)
	}
	return g.main == e.Group+1, before != 0 && g.main != before
}

// Forget is for a source that has restarted, perhaps with another model.
func (g *Groups) Forget() { *g = Groups{} }

// learn records what a stored event says about its group.
func (g *Groups) learn(e *Event) {
	bit := uint64(1) << e.Group
	g.seen |= bit
	switch {
	case prefixKinds[e.SpecKind]:
		g.prefix, g.other = g.prefix|bit, g.other&^bit
	case e.SpecKind != "":
		g.prefix, g.other = g.prefix&^bit, g.other|bit
	case len(e.Stored.Tokens) > 0 && len(e.Stored.Tokens) != len(e.Stored.Hashes)*e.Stored.BlockSize:
		g.sparse |= bit
	}
	candidates := g.prefix
	if g.prefix|g.other == 0 {
		candidates = g.seen &^ g.sparse
	}
	g.main = 0
	if candidates != 0 {
		g.main = bits.TrailingZeros64(candidates) + 1
	}
}
