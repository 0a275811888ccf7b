package ring

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
)

// Ring is a set of nodes among which backends are distributed. It is immutable.
type Ring struct {
	names  []string // sorted, each once
	hashes []uint64 // Key of each name
}

// New returns the ring of the named nodes. Order and duplicates do not matter.
func New(names []string) *Ring {
	r := &Ring{names: slices.Compact(slices.Sorted(slices.Values(names)))}
	for _, name := range r.names {
		r.hashes = append(r.hashes, Key(name))
	}
	return r
}

// Owner returns the name of the node that owns the backend with this key, "" where
// there is no node.
func (r *Ring) Owner(key uint64) string {
	i := r.Index(key)
	if i < 0 {
		return ""
	}
	return r.names[i]
}

// Index returns the owner's place in Names, -1 where there is no node.
func (r *Ring) Index(key uint64) int { return r.IndexAmong(key, func(int) bool { return true }) }

// IndexAmong is Index over the nodes whose place is eligible.
func (r *Ring) IndexAmong(key uint64, eligible func(index int) bool) int {
	owner, most := -1, uint64(0)
	for i, hash := range r.hashes {
		if score := Score(key, hash); (owner < 0 || score > most) && eligible(i) {
			owner, most = i, score
		}
	}
	return owner
}

// Score orders the nodes for a key, and the highest is its owner. node is the Key of a node's name.
func Score(key, node uint64) uint64 { return Mix(key ^ node) }

// Names are the nodes, sorted. The caller must not change them.
func (r *Ring) Names() []string { return r.names }

// Key names a backend on the wire, whatever slot each node has given it. Of a
// full table of 16,384 backends two share a key once in about 10^11 fleets.
func Key(id string) uint64 {
	sum := sha256.Sum256([]byte(id))
	return binary.BigEndian.Uint64(sum[:8])
}

// Mix spreads the bits of x: the output function of SplitMix64 (Steele, Lea,
// Flood 2014).
func Mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
