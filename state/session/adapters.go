package session

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"kvca/state"
)

const (
	// MaxAdapters is how many adapters are remembered for one backend, in 16 bytes each.
	MaxAdapters = 128
	// The keys of adapters have adapterTag in the bits of adapterMask. Nodes must agree on both.
	adapterTag  Key = 0x4c6f52 << 40
	adapterMask Key = 0xffffff << 40
)

// AdapterKey returns the key of the adapter that backends serve under this name. All nodes compute the same.
func AdapterKey(model string) Key { return adapterTag | NameKey(model)&^adapterMask }

func (t *Turn) isAdapterUse() bool { return t.Bytes == 0 && t.Key&adapterMask == adapterTag }

// AdapterMemory is what a backend's memory for adapters means for one of them.
type AdapterMemory struct {
	// Loaded says that the adapter is in memory, and Full that loading it would evict another.
	Loaded, Full bool
	// LastUse is when the adapter was used last if it is loaded, or else the one that would be evicted.
	LastUse time.Duration
}

type adapterUse struct {
	key Key
	at  time.Duration
}

// adapterList has the adapters of one generation of a backend, the most recently used first.
type adapterList struct {
	generation uint64
	uses       []adapterUse
}

// adapterTable knows which LoRA adapters each backend has used last. A use is recorded and sent to peers as a Turn of no bytes
// whose key is the adapter's. The table has its own lock, since a decision reads it once for each backend.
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

// add keeps the later of two uses of one adapter, so the order of calls does not matter.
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

// AdapterMemory looks up the adapter use.Key on use.Backend in use.Generation. capacity is how many adapters the backend has room for, and
// it is taken to keep those that it has used last. capacity is clamped to 1 to MaxAdapters.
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

// recent returns at most n uses: the latest of every backend, then the next to latest, and so on.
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
