package rival

import (
	"math/bits"
	"slices"
	"time"

	"kvca/bench/sim/engine"
)

// index maps each unit to a set of backends. It uses pointer-free slices and one hash lookup per
// unit, so a walk's cost depends on the length of the known prefix, not on the number of backends.
type index struct {
	backends int
	words    int // uint64 words per set of backends
	byName   engine.HashTable
	nodes    []node
	sets     []uint64 // one bit set of backends per node
	entries  []entry
	tables   [][]int32 // entries by backend, for nodes with many holders

	freeNodes, freeEntries, freeTables []int32
	// path holds the nodes of the last lookup's names, up to the first unknown one.
	path  []int32
	alive []uint64
}

// none is the index of a missing node or entry.
const none = -1

// node is a unit that at least one backend holds.
type node struct {
	name    uint64
	first   int32 // its entries, linked by entry.next, where it has no table
	table   int32
	holders int32
}

// entry is one backend at one node.
type entry struct {
	at           time.Duration // when it was last touched
	node, next   int32
	older, newer int32 // in its list, by the time of the last touch
	refs         int32
	backend      int16
}

// chainLimit is how many entries are searched one by one; a node of more
// holders has a table.
const chainLimit = 8

func newIndex(backends int) *index {
	words := (backends + 63) / 64
	return &index{backends: backends, words: words, alive: make([]uint64, words)}
}

// look sets path to the nodes of names, up to the first unknown one.
func (x *index) look(names []uint64) {
	x.path = x.path[:0]
	for _, name := range names {
		i, ok := x.byName.Get(name)
		if !ok {
			return
		}
		x.path = append(x.path, i)
	}
}

// extend creates nodes for the names beyond path. The last lookup must have been for names, and
// nothing may have been removed since.
func (x *index) extend(names []uint64) {
	for _, name := range names[min(len(names), len(x.path)):] {
		i, ok := x.byName.Get(name)
		if !ok {
			i = x.newNode(name)
			x.byName.Put(name, i)
		}
		x.path = append(x.path, i)
	}
}

func (x *index) newNode(name uint64) int32 {
	i := int32(len(x.nodes))
	if k := len(x.freeNodes); k > 0 {
		i, x.freeNodes = x.freeNodes[k-1], x.freeNodes[:k-1]
	} else {
		x.nodes = append(doubled(x.nodes), node{})
		x.sets = doubled(x.sets)
		for range x.words {
			x.sets = append(x.sets, 0)
		}
	}
	x.nodes[i] = node{name: name, first: none, table: none}
	return i
}

// doubled doubles the capacity of a full slice. append alone would copy it four times as often.
func doubled[T any](s []T) []T {
	if len(s) < cap(s) {
		return s
	}
	return slices.Grow(s, len(s)+1)
}

func (x *index) set(i int32) []uint64 {
	return x.sets[int(i)*x.words : (int(i)+1)*x.words]
}

func (x *index) holds(i int32, backend int) bool {
	return x.sets[int(i)*x.words+backend/64]>>(backend%64)&1 != 0
}

// find returns the backend's entry at a node, or none.
func (x *index) find(i int32, backend int) int32 {
	if !x.holds(i, backend) {
		return none
	}
	if t := x.nodes[i].table; t != none {
		return x.tables[t][backend]
	}
	for e := x.nodes[i].first; e != none; e = x.entries[e].next {
		if int(x.entries[e].backend) == backend {
			return e
		}
	}
	return none
}

// link creates the backend's entry at a node, which must not have one yet.
func (x *index) link(i int32, backend int) int32 {
	e := int32(len(x.entries))
	if k := len(x.freeEntries); k > 0 {
		e, x.freeEntries = x.freeEntries[k-1], x.freeEntries[:k-1]
	} else {
		x.entries = append(doubled(x.entries), entry{})
	}
	x.entries[e] = entry{node: i, next: none, older: none, newer: none, backend: int16(backend)}
	x.sets[int(i)*x.words+backend/64] |= 1 << (backend % 64)
	n := &x.nodes[i]
	n.holders++
	if n.table == none && n.holders > chainLimit {
		x.widen(n)
	}
	if n.table != none {
		x.tables[n.table][backend] = e
	} else {
		x.entries[e].next, n.first = n.first, e
	}
	return e
}

// widen replaces a node's linked list of entries with a table.
func (x *index) widen(n *node) {
	if k := len(x.freeTables); k > 0 {
		n.table, x.freeTables = x.freeTables[k-1], x.freeTables[:k-1]
	} else {
		n.table = int32(len(x.tables))
		x.tables = append(x.tables, make([]int32, x.backends))
	}
	for e := n.first; e != none; e = x.entries[e].next {
		x.tables[n.table][x.entries[e].backend] = e
	}
	n.first = none
}

// unlink removes an entry, and also its node if that was the last entry.
func (x *index) unlink(e int32) {
	gone := &x.entries[e]
	i, n := gone.node, &x.nodes[gone.node]
	x.sets[int(i)*x.words+int(gone.backend)/64] &^= 1 << (gone.backend % 64)
	if n.table == none {
		at := &n.first
		for *at != e {
			at = &x.entries[*at].next
		}
		*at = gone.next
	}
	x.freeEntries = append(x.freeEntries, e)
	if n.holders--; n.holders > 0 {
		return
	}
	if n.table != none {
		x.freeTables = append(x.freeTables, n.table)
	}
	x.byName.Remove(n.name)
	x.freeNodes = append(x.freeNodes, i)
}

// leading sets match to the number of leading units that each backend has without a gap.
func (x *index) leading(names []uint64, match []int) {
	clear(match)
	x.look(names)
	if len(x.path) == 0 {
		return
	}
	copy(x.alive, x.set(x.path[0]))
	for depth, i := range x.path[1:] {
		any := uint64(0)
		for w, held := range x.set(i) {
			eachBit(w, x.alive[w]&^held, func(b int) { match[b] = depth + 1 })
			x.alive[w] &= held
			any |= x.alive[w]
		}
		if any == 0 {
			return
		}
	}
	for w, set := range x.alive {
		eachBit(w, set, func(b int) { match[b] = len(x.path) })
	}
}

// counted sets match to the number of units that each backend has, gaps or not, up to the first
// unit that no backend has.
func (x *index) counted(names []uint64, match []int) {
	clear(match)
	x.look(names)
	for _, i := range x.path {
		for w, held := range x.set(i) {
			eachBit(w, held, func(b int) { match[b]++ })
		}
	}
}

// deepest sets match to the position after the last unit that each backend has, up to the first
// unit that no backend has.
func (x *index) deepest(names []uint64, match []int) {
	clear(match)
	x.look(names)
	for depth, i := range x.path {
		for w, held := range x.set(i) {
			eachBit(w, held, func(b int) { match[b] = depth + 1 })
		}
	}
}

func eachBit(word int, set uint64, visit func(int)) {
	for ; set != 0; set &= set - 1 {
		visit(word*64 + bits.TrailingZeros64(set))
	}
}
