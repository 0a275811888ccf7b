package session

import "sync"

// Ranks remembers which data-parallel ranks of a backend have computed a prefix, since the block map only knows the
// backend. Recording is idempotent, and the order of the entries does not matter.
//
// Two maps approximate LRU eviction. When the young map is full, it replaces the old map, which drops the entries that
// were not recorded again since the previous swap.
//
// The zero value is ready to use. All methods are safe for concurrent use.
type Ranks struct {
	mu         sync.RWMutex
	young, old rankGeneration
}

const (
	// MaxRanks is the maximum number of data-parallel ranks of one backend.
	MaxRanks = 1024
	// RanksPerEntry is the number of ranks that one RankEntry covers.
	RanksPerEntry = 64
	// generationEntries limits each of the two maps of a Ranks table to about 13 MiB.
	generationEntries = 400_000
)

// RankEntry records which ranks of one backend, within a group of RanksPerEntry ranks, have computed a prefix.
type RankEntry struct {
	Key uint64 // from RankKey
	// Holders is a bit set. Bit rank % RanksPerEntry is set for each rank that has computed the prefix.
	Holders uint64
}

// RankKey returns the key of the entry that covers a rank. backend is the NameKey of the backend's ID, and prefix is a
// keyed hash of the prefix. All nodes compute the same key.
func RankKey(backend Key, prefix uint64, rank int) uint64 {
	const oddSpread = 0x9e3779b97f4a7c15
	return prefix ^ (uint64(backend) + uint64(rank/RanksPerEntry)*oddSpread)
}

type rankGeneration struct {
	holders map[uint64]uint64
	keys    []uint64 // in insertion order
}

// Record adds the holders in each entry to the known holders of its key. It does not retain the slice.
func (t *Ranks) Record(entries []RankEntry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range entries {
		holders, known := t.young.holders[e.Key]
		if !known {
			t.makeRoom()
			t.young.keys = append(t.young.keys, e.Key)
		}
		t.young.holders[e.Key] = holders | e.Holders
	}
}

func (t *Ranks) makeRoom() {
	if len(t.young.keys) == generationEntries {
		t.old = t.young
		t.young = rankGeneration{}
	}
	if t.young.holders == nil {
		t.young.holders = make(map[uint64]uint64)
	}
}

// Holders returns RankEntry.Holders for a key, or 0 if the key is unknown.
func (t *Ranks) Holders(key uint64) uint64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.young.holders[key] | t.old.holders[key]
}

// Recent returns the n most recently inserted entries, newest first.
func (t *Ranks) Recent(n int) (entries []RankEntry) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, g := range []*rankGeneration{&t.young, &t.old} {
		for i := len(g.keys) - 1; i >= 0 && len(entries) < n; i-- {
			entries = append(entries, RankEntry{g.keys[i], g.holders[g.keys[i]]})
		}
	}
	return entries
}
