package ring

import "slices"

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
func (r *Ring) IndexAmong(key uint64, eligible func(place int) bool) int {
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
