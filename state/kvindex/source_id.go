package kvindex

import (
	"errors"
	"math/bits"
)

// sourceIDs gives sources their numbers. One that is given back may still be in the
// entries: it is dead until the sweep has been through all of them.
type sourceIDs struct {
	holders []*Source                      // by number; nil: free or dead
	taken   [(MaxSources + 63) / 64]uint64 // dead ones included
	dead    []sourceID                     // not seen by the sweep yet
}

// errTooManySources is returned by Open when all source ids are in use.
var errTooManySources = errors.New("KV index: open source: 65535 sources are open already; close those of backends that are gone")

// assign gives s the lowest free number, so that groups are dense. Index.mu is held.
func (n *sourceIDs) assign(s *Source) (sourceID, bool) {
	for i, word := range n.taken {
		if word == 1<<64-1 {
			continue
		}
		free := i*64 + bits.TrailingZeros64(^word)
		if free >= MaxSources {
			break
		}
		n.taken[i] |= 1 << (free % 64)
		for len(n.holders) <= free {
			n.holders = append(n.holders, nil)
		}
		n.holders[free] = s
		return sourceID(free), true
	}
	return 0, false
}

// retire takes a number from its source: its entries become invisible.
func (n *sourceIDs) retire(old sourceID) {
	n.holders[old] = nil
	n.dead = append(n.dead, old)
}

// free makes numbers that are in no entry usable again.
func (n *sourceIDs) free(swept []sourceID) {
	for _, old := range swept {
		n.taken[old/64] &^= 1 << (old % 64)
	}
}

// assignID assigns s an id that no entry uses. If all are taken it sweeps first; ok is false if
// that frees none.
func (x *Index) assignID(s *Source) (n sourceID, ok bool) {
	x.mu.Lock()
	n, ok = x.ids.assign(s)
	x.mu.Unlock()
	for try := 0; !ok && try < 2; try++ {
		x.sweepAll()
		x.mu.Lock()
		n, ok = x.ids.assign(s)
		x.mu.Unlock()
	}
	return n, ok
}

// retire gives a number back.
func (x *Index) retire(n sourceID) {
	x.mu.Lock()
	x.ids.retire(n)
	x.sweeper.due.Add(1)
	x.mu.Unlock()
}
