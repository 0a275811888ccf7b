package kvevent_test

import (
	"maps"
	"testing"

	"pgregory.net/rapid"

	"kvca/proxy/kvindex/kvevent"
	"kvca/state/kvindex"
)

// A block's hash is its index in a binary tree of prompts. Its parent is hash/2, and 1 is the first
// block.
const (
	treeBlocks = 64
	mainTokens = 4
)

// groupedCache is an engine's cache of several groups, of which the first has full attention.
type groupedCache struct {
	layout   []kvevent.Event // of each group: kind, window and block size
	copies   []map[uint64]int
	tracker  kvevent.Checkpoints
	reported map[uint64]bool // as an index keeps them
}

func newGroupedCache(layout ...kvevent.Event) *groupedCache {
	c := &groupedCache{layout: append([]kvevent.Event{groupOf("full_attention", 0, mainTokens)}, layout...), reported: map[uint64]bool{}}
	for i := range c.layout {
		c.layout[i].Group = i
		c.tracker.Learn(&c.layout[i])
		c.copies = append(c.copies, map[uint64]int{})
	}
	return c
}

func groupOf(kind string, window, blockSize int) kvevent.Event {
	return kvevent.Event{SpecKind: kind, Window: window, Stored: kvindex.Stored{BlockSize: blockSize}}
}

func (c *groupedCache) store(group int, hash uint64) {
	e := c.layout[group]
	e.Stored.Hashes = []uint64{hash}
	e.Stored.Parent, e.Stored.HasParent = hash/2, hash > 1
	c.copies[group][hash]++
	c.tracker.Add(&e, group == 0)
}

func (c *groupedCache) remove(group int, hash uint64) {
	c.copies[group][hash] = max(c.copies[group][hash]-1, 0)
	if c.copies[0][hash] == 0 {
		delete(c.reported, hash)
	}
	c.tracker.Add(&kvevent.Event{Kind: kvevent.Removed, Group: group, Hashes: []uint64{hash}}, group == 0)
}

func (c *groupedCache) flush() map[uint64]bool {
	c.tracker.Flush(func(hash uint64, on bool) { c.reported[hash] = on })
	maps.DeleteFunc(c.reported, func(_ uint64, on bool) bool { return !on })
	return c.reported
}

// canResume is vLLM's rule for the end of a hit.
func (c *groupedCache) canResume(hash uint64) bool {
	for group, l := range c.layout {
		for b, left := hash, max(l.Window-1, 1); b > 0 && left > 0; left -= l.Stored.BlockSize {
			if c.copies[group][b] == 0 {
				return false
			}
			b >>= l.Stored.BlockSize / mainTokens
		}
	}
	return true
}

func TestCheckpointsAreWhereAllGroupsCanResume(t *testing.T) {
	kinds := []kvevent.Event{
		groupOf("mamba", 0, mainTokens), groupOf("sliding_window", 12, mainTokens), groupOf("sliding_window_mla", 16, 2*mainTokens),
	}
	rapid.Check(t, func(t *rapid.T) {
		c := newGroupedCache(rapid.SliceOfN(rapid.SampledFrom(kinds), 1, 2).Draw(t, "layout")...)
		groups, blocks := rapid.IntRange(0, len(c.layout)-1), rapid.Uint64Range(1, treeBlocks-1)
		t.Repeat(map[string]func(*rapid.T){
			"prompt": func(t *rapid.T) {
				last, kept := blocks.Draw(t, "last block"), rapid.IntRange(1, 6).Draw(t, "blocks with states")
				for back := 5; back >= 0; back-- {
					for group := len(c.layout) - 1; group >= 0 && last>>back > 0; group-- {
						if group == 0 || back < kept {
							c.store(group, last>>back)
						}
					}
				}
			},
			"evict": func(t *rapid.T) { c.remove(groups.Draw(t, "group"), blocks.Draw(t, "block")) },
			"end of a batch": func(t *rapid.T) {
				reported := c.flush()
				for hash := uint64(1); hash < treeBlocks; hash++ {
					if reported[hash] != c.canResume(hash) {
						t.Fatalf("block %d is a checkpoint: %v, want the opposite", hash, reported[hash])
					}
				}
			},
		})
		for group, copies := range c.copies {
			for hash := range copies {
				for copies[hash] > 0 {
					c.remove(group, hash)
				}
			}
		}
		c.flush()
		if n := c.tracker.Tracked(); n > 0 {
			t.Fatalf("%d entries are left of an empty cache", n)
		}
	})
}

func TestFullAttentionHasNoCheckpoints(t *testing.T) {
	c := newGroupedCache(groupOf("mla_attention", 0, mainTokens))
	c.store(0, 1)
	c.store(1, 1)
	if got := c.flush(); len(got) > 0 || c.tracker.Tracked() > 0 {
		t.Errorf("checkpoints %v and %d entries, want none", got, c.tracker.Tracked())
	}
}

func TestStateInSlowerTierKeepsCheckpoint(t *testing.T) {
	for name, group := range map[string]int{"of its group": 1, "of a connector that names no group": -1} {
		c := newGroupedCache(groupOf("mamba", 0, mainTokens))
		c.store(0, 1)
		c.store(1, 1)
		c.tracker.Add(&kvevent.Event{Group: group, Tier: kvindex.CPU, Stored: kvindex.Stored{Hashes: []uint64{1}}}, group < 0)
		c.remove(1, 1)
		if !c.flush()[1] {
			t.Errorf("a copy %s: the checkpoint is gone", name)
		}
	}
}
