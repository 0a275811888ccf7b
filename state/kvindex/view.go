package kvindex

import (
	"slices"

	"kvca/state"
	"kvca/state/enginehash"
)

// view is what lookups need of the live sources. It is made anew whenever one of
// them changes, and never written after.
type view struct {
	families []family
	sources  []sourceRef // by number
	slots    []uint64    // a bit for each backend with a live source
	layouts  []layout    // by slot
	// ranks has the live ranks of each backend, sorted; nil where none has several.
	ranks map[state.Slot][]int
}

// layout describes the cache of a backend by one of its sources.
type layout struct {
	blockSize   int32 // in tokens, 0 if not learned yet
	checkpoints *checkpoints
}

// sourceRef is the backend and rank that a sourceID stands for.
type sourceRef struct {
	slot state.Slot
	rank int32
	// hasSiblings says that the backend has further live ranks.
	hasSiblings bool
	checkpoints *checkpoints
}

// family is a set of live sources with the same block size and hashing, and so the same keys for a
// prompt.
type family struct {
	blockSize   int
	engineHash  *enginehash.Chain
	fingerprint uint64
	groups      []members
}

// members are sources of a group, a bit each.
type members struct {
	group   uint64
	sources uint64
}

func (v *view) hasLiveSource(s state.Slot) bool {
	return int(s/64) < len(v.slots) && v.slots[s/64]>>(s%64)&1 != 0
}

// publishView makes a new view.
func (x *Index) publishView() {
	x.mu.Lock()
	defer x.mu.Unlock()
	v := &view{sources: make([]sourceRef, len(x.ids.holders))}
	severalRanks := false
	for n, s := range x.ids.holders {
		if s == nil || !s.live {
			continue
		}
		v.sources[n] = sourceRef{slot: s.origin.Slot, rank: int32(s.origin.Rank), checkpoints: &s.checkpoints}
		severalRanks = severalRanks || v.hasLiveSource(s.origin.Slot)
		for len(v.slots) <= int(s.origin.Slot/64) {
			v.slots = append(v.slots, 0)
		}
		v.slots[s.origin.Slot/64] |= 1 << (s.origin.Slot % 64)
		if size := int(s.blockSize.Load()); size > 0 {
			v.join(s, size, sourceID(n))
			for len(v.layouts) <= int(s.origin.Slot) {
				v.layouts = append(v.layouts, layout{})
			}
			v.layouts[s.origin.Slot] = layout{int32(size), &s.checkpoints}
		}
	}
	if severalRanks {
		v.listRanks(x.ids.holders)
	}
	x.view.Store(v)
}

// listRanks fills ranks and marks the sources of backends that have several. Index.mu is held.
func (v *view) listRanks(sources []*Source) {
	v.ranks = make(map[state.Slot][]int)
	for _, s := range sources {
		if s == nil || !s.live {
			continue
		}
		list := v.ranks[s.origin.Slot]
		if at, found := slices.BinarySearch(list, s.origin.Rank); !found {
			v.ranks[s.origin.Slot] = slices.Insert(list, at, s.origin.Rank)
		}
	}
	for n := range v.sources {
		v.sources[n].hasSiblings = len(v.ranks[v.sources[n].slot]) > 1
	}
}

func (v *view) join(s *Source, blockSize int, n sourceID) {
	i := slices.IndexFunc(v.families, func(f family) bool { return f.blockSize == blockSize && f.fingerprint == s.fingerprint })
	if i < 0 {
		i = len(v.families)
		v.families = append(v.families, family{blockSize: blockSize, engineHash: s.origin.Named, fingerprint: s.fingerprint})
	}
	f := &v.families[i]
	if last := len(f.groups) - 1; last < 0 || f.groups[last].group != n.group() {
		f.groups = append(f.groups, members{group: n.group()})
	}
	f.groups[len(f.groups)-1].sources |= n.bit()
}
