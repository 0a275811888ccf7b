package kvevent

import (
	"slices"

	"kvca/state/kvindex"
)

// maxTracked bounds the blocks that Checkpoints follows, over all groups, at about 100 bytes each.
// Further ones count as not stored.
const maxTracked = 1 << 20

// checkpointKinds are the kinds of attention that can resume only from where their state was kept.
var checkpointKinds = map[string]bool{"mamba": true, "sliding_window": true, "sliding_window_mla": true}

// Checkpoints follows all cache groups of a source, and finds the blocks of the main group with
// which a hit can end. That needs the state of each linear group at that block, and the whole
// window before it in each group with a sliding window.
//
// For each batch, call Learn for all events, then Add for each, then Flush. With a model that has
// neither kind of group, it keeps and reports nothing.
//
// The zero value knows nothing. It is pure, and belongs to the source's goroutine.
type Checkpoints struct {
	groups    []stateGroup
	blockSize int // of the main group, in tokens

	copies map[groupBlock][kvindex.Tiers]uint16
	blocks map[uint64]*chainBlock
	due    []*chainBlock // to be looked at by Flush
}

// stateGroup is a cache group with linear attention or a sliding window. Sizes are in tokens.
type stateGroup struct{ number, blockSize, window int }

// groupBlock is a block in one group.
type groupBlock struct {
	hash  uint64
	group int
}

// Stand-ins for the number of a group.
const (
	mainGroup = -1
	// allGroups holds what a connector reports without a group. It is taken to keep the states too.
	allGroups = -2
)

// chainBlock is a block of the main group, or a removed one that still has children.
type chainBlock struct {
	hash     uint64
	parent   *chainBlock // nil for the first of a prompt, and where it is not known
	children []*chainBlock
	reported bool // as a checkpoint
	stored   bool // since the last Flush
	due      bool
}

// Learn records what an event says about the layout of the cache.
func (c *Checkpoints) Learn(e *Event) {
	if e.Kind != Stored || e.Remote || e.Tier != kvindex.GPU || e.Group < 0 || e.Group >= MaxGroups || !checkpointKinds[e.SpecKind] {
		return
	}
	g := c.group(e.Group)
	if g == nil {
		c.groups = append(c.groups, stateGroup{number: e.Group})
		g = &c.groups[len(c.groups)-1]
	}
	g.blockSize = max(g.blockSize, e.Stored.BlockSize) // smaller ones are partial
	g.window = min(e.Window, kvindex.MaxBlockSize)
}

func (c *Checkpoints) group(number int) *stateGroup {
	if i := slices.IndexFunc(c.groups, func(g stateGroup) bool { return g.number == number }); i >= 0 {
		return &c.groups[i]
	}
	return nil
}

// Add records a stored or removed event. main says that it is of the main group; see Groups.Filter.
func (c *Checkpoints) Add(e *Event, main bool) {
	if len(c.groups) == 0 {
		return
	}
	switch {
	case main && e.Kind == Stored:
		c.link(&e.Stored)
	case !main && (e.Remote || c.group(e.Group) == nil):
		return
	}
	if !main {
		c.count(e, e.Group)
		return
	}
	c.count(e, mainGroup)
	if e.Group < 0 {
		c.count(e, allGroups)
	}
}

// link adds a run of the main group to the chains.
func (c *Checkpoints) link(run *kvindex.Stored) {
	if run.Tier == kvindex.GPU {
		c.blockSize = max(c.blockSize, run.BlockSize)
	}
	if c.blocks == nil {
		c.blocks = make(map[uint64]*chainBlock)
	}
	var parent *chainBlock
	if run.HasParent {
		parent = c.blocks[run.Parent]
	}
	for _, hash := range run.Hashes {
		b := c.blocks[hash]
		if b == nil && len(c.blocks) >= maxTracked {
			return
		}
		if b == nil {
			b = &chainBlock{hash: hash, parent: parent}
			c.blocks[hash] = b
			if parent != nil {
				parent.children = append(parent.children, b)
			}
		}
		b.stored = true
		parent = b
	}
}

// count applies an event to the copies of its blocks in a group.
func (c *Checkpoints) count(e *Event, group int) {
	if c.copies == nil {
		c.copies = make(map[groupBlock][kvindex.Tiers]uint16)
	}
	hashes, reach := e.Hashes, 1
	if e.Kind == Stored {
		hashes = e.Stored.Hashes
	}
	if g := c.group(group); g != nil {
		steps, stride := c.span(g)
		reach = (steps-1)*stride + 1
	}
	for i, hash := range hashes {
		key := groupBlock{hash, group}
		copies, had := c.copies[key]
		n := &copies[min(e.Tier, kvindex.Remote)]
		*n = copiesAfter(e, i, *n)
		has := copies != [kvindex.Tiers]uint16{}
		if !has {
			delete(c.copies, key)
		} else if had || len(c.copies) < maxTracked {
			c.copies[key] = copies
		}
		b := c.blocks[hash]
		if b == nil {
			continue
		}
		c.markDue(b, reach)
		if !has && group == mainGroup {
			b.reported = false // the checkpoint went with its block
		}
	}
}

// copiesAfter returns how many of n copies of its i-th block an event leaves.
func copiesAfter(e *Event, i int, n uint16) uint16 {
	switch {
	case e.Kind == Stored:
		return min(n, 1<<16-2) + 1
	case len(e.Counts) != len(e.Hashes):
		return max(n, 1) - 1
	case e.Counts[i] == 0:
		return 0
	}
	return n
}

// markDue makes Flush check a block, and those that follow it within reach blocks.
func (c *Checkpoints) markDue(b *chainBlock, reach int) {
	if !b.due {
		b.due = true
		c.due = append(c.due, b)
	}
	if reach <= 1 {
		return
	}
	for _, child := range b.children {
		c.markDue(child, reach-1)
	}
}

// span returns how many blocks of a group a hit needs, and how many blocks of the main group each
// covers. Of a group with smaller blocks, only those that end with one of the main group are looked
// at.
func (c *Checkpoints) span(g *stateGroup) (steps, stride int) {
	main := max(c.blockSize, 1)
	size := max(g.blockSize, main)
	return max((g.window-1+size-1)/size, 1), size / main
}

func (c *Checkpoints) holds(group int, b *chainBlock) bool {
	_, ok := c.copies[groupBlock{b.hash, group}]
	return ok
}

// holdsState reports whether a group can resume from the end of a block.
func (c *Checkpoints) holdsState(g *stateGroup, b *chainBlock) bool {
	steps, stride := c.span(g)
	for i := 0; i < steps*stride && b != nil; i++ {
		if i%stride == 0 && !c.holds(g.number, b) {
			return false
		}
		b = b.parent
	}
	return true
}

func (c *Checkpoints) isCheckpoint(b *chainBlock) bool {
	for i := range c.groups {
		if !c.holdsState(&c.groups[i], b) {
			return c.holds(allGroups, b)
		}
	}
	return true
}

// Flush reports each block of the main group that has become a checkpoint, or is held and has
// ceased to be one. A checkpoint whose block was stored again is reported again.
func (c *Checkpoints) Flush(set func(hash uint64, on bool)) {
	for _, b := range c.due {
		on := c.holds(mainGroup, b) && c.isCheckpoint(b)
		if on != b.reported || on && b.stored {
			set(b.hash, on)
		}
		b.reported = on
		b.stored = false
		b.due = false
		c.prune(b)
	}
	clear(c.due)
	c.due = reuse(c.due)
}

// prune forgets a removed block without children, and the removed ancestors that only it needed.
func (c *Checkpoints) prune(b *chainBlock) {
	for b != nil && len(b.children) == 0 && !c.holds(mainGroup, b) {
		delete(c.blocks, b.hash)
		parent := b.parent
		if parent != nil {
			at := slices.Index(parent.children, b)
			parent.children = slices.Delete(parent.children, at, at+1)
		}
		b.parent = nil
		b = parent
	}
}

// Reset forgets the blocks, for a source that is emptied. It keeps the layout.
func (c *Checkpoints) Reset() { *c = Checkpoints{groups: c.groups, blockSize: c.blockSize} }
