package session

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"kvca/state"
)

const (
	// MaxAdapters is the number of LoRA adapters that are remembered for one backend. Each takes 16 bytes.
	MaxAdapters = 128
	// adapterTag marks the keys of adapters, in the bits of adapterMask. Both are part of the peer protocol.
	adapterTag  Key = 0x4c6f52 << 40
	adapterMask Key = 0xffffff << 40
)

// AdapterKey returns the key of the LoRA adapter that backends serve under a model name. All nodes compute the same
// key.
func AdapterKey(model string) Key { return adapterTag | NameKey(model)&^adapterMask }

func (t *Turn) isAdapterUse() bool { return t.Bytes == 0 && t.Key&adapterMask == adapterTag }

// AdapterMemory is the estimated state of one LoRA adapter on one backend.
type AdapterMemory struct {
	// Loaded is true if the adapter is in memory. Full is true if loading it would evict another adapter.
	Loaded, Full bool
	// LastUse is when the adapter was last used, if Loaded. If Full, it is when the adapter that would be evicted was
	// last used.
	LastUse time.Duration
}

type adapterUse struct {
	key Key
	at  time.Duration
}

// adapterList lists the adapters that a backend has used in one generation, most recently used first.
type adapterList struct {
	generation uint64
	uses       []adapterUse
}

// adapterTable tracks the LoRA adapters that each backend has used most recently. A use is recorded and sent to peers
// as a Turn with 0 bytes and the adapter's key. The table has its own lock, because a routing decision reads it once
// for each backend.
type adapterTable struct {
	mu        sync.RWMutex
	byBackend []adapterList
}

func (t *adapterTable) record(turn Turn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if missing := int(turn.Backend) + 1 - len(t.byBackend); missing > 0 {
		t.byBackend = append(t.byBackend, make([]adapterList, missing)...)
	}
	l := &t.byBackend[turn.Backend]
	if turn.Generation > l.generation {
		*l = adapterList{generation: turn.Generation}
	}
	if turn.Generation == l.generation {
		l.add(adapterUse{turn.Key, turn.At})
	}
}

// add records a use. It keeps the later of two uses of one adapter, so the order of calls does not matter.
func (l *adapterList) add(use adapterUse) {
	if i := slices.IndexFunc(l.uses, func(u adapterUse) bool { return u.key == use.key }); i >= 0 {
		use.at = max(use.at, l.uses[i].at)
		l.uses = slices.Delete(l.uses, i, i+1)
	}
	at, _ := slices.BinarySearchFunc(l.uses, use, func(a, b adapterUse) int {
		return cmp.Or(cmp.Compare(b.at, a.at), cmp.Compare(a.key, b.key))
	})
	l.uses = slices.Insert(l.uses, at, use)
	l.uses = l.uses[:min(len(l.uses), MaxAdapters)]
}

// AdapterMemory looks up the adapter use.Key on use.Backend in use.Generation. It assumes that the backend keeps its
// adapters in an LRU cache with capacity entries. capacity is clamped to the range from 1 to MaxAdapters.
func (t *Table) AdapterMemory(use Turn, capacity int) AdapterMemory {
	a := &t.adapters
	a.mu.RLock()
	defer a.mu.RUnlock()
	if int(use.Backend) >= len(a.byBackend) || a.byBackend[use.Backend].generation != use.Generation {
		return AdapterMemory{}
	}
	capacity = min(max(capacity, 1), MaxAdapters)
	for i, u := range a.byBackend[use.Backend].uses {
		switch {
		case u.key == use.Key:
			return AdapterMemory{Loaded: true, LastUse: u.at}
		case i == capacity-1:
			return AdapterMemory{Full: true, LastUse: u.at}
		}
	}
	return AdapterMemory{}
}

// recent returns at most n uses: first the latest use on every backend, then the second latest, and so on.
func (t *adapterTable) recent(n int) (turns []Turn) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for rank := range MaxAdapters {
		for number, l := range t.byBackend {
			if rank < len(l.uses) && len(turns) < n {
				turns = append(turns, Turn{Key: l.uses[rank].key, Backend: state.BackendNumber(number), Generation: l.generation, At: l.uses[rank].at})
			}
		}
	}
	return turns
}
