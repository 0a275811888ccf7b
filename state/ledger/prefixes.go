package ledger

import (
	"slices"

	"kvca/state"
)

// MaxPrefixes bounds the Prefixes of one node on one backend.
const MaxPrefixes = 16

// Prefix is the beginning that many conversations have, such as a system prompt or a document.
type Prefix struct {
	// Hash is that of its last block.
	Hash uint64
	// Bytes is its part of Memory.Prompts, without what it shares with the prefixes before it in the list.
	Bytes int64
}

// Prefixes lists those that one node's requests keep in a backend's memory. It is immutable, and nil has none.
type Prefixes []Prefix

// All returns the list.
func (p *Prefixes) All() []Prefix {
	if p == nil {
		return nil
	}
	return *p
}

// PeersWithPrefix returns how many other nodes run requests on slot s that begin with the prefix of that hash.
func (l *Ledger) PeersWithPrefix(s state.Slot, hash uint64) (peers int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	isWanted := func(p Prefix) bool { return p.Hash == hash }
	for h, t := range &l.holders {
		if t != nil && Holder(h) != Self && slices.ContainsFunc(at(t.memory, s).Prefixes.All(), isWanted) {
			peers++
		}
	}
	return peers
}

// prefixBytes sums up the Prefixes of all nodes on one backend.
type prefixBytes struct {
	distinct int64
	repeated int64 // by so much the sum of the nodes' Memory.Prompts is too high
}

func (l *Ledger) sumPrefixes(s state.Slot) (sum prefixBytes) {
	seen := make(map[uint64]bool)
	for _, t := range &l.holders {
		if t == nil {
			continue
		}
		for _, p := range at(t.memory, s).Prefixes.All() {
			if bytes := min(max(p.Bytes, 0), maxContextBytes); seen[p.Hash] {
				sum.repeated += bytes
			} else {
				sum.distinct += bytes
			}
			seen[p.Hash] = true
		}
	}
	return sum
}
