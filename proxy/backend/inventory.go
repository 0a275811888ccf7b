package backend

import (
	"context"
	"maps"
	"strings"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
)

// Inventory is what an engine holds that commands can change, as this node has last seen it.
type Inventory struct {
	// Bases are the names of its base model, in the engine's order.
	Bases []string
	// Adapters has the files of each adapter that it lists, by the adapter's own name.
	Adapters map[string]string
	// Unloaded says when adapters have left its list while it ran.
	Unloaded map[string]time.Time
	// ListedAt is when it was asked for that list. It is zero for an engine that lists nothing.
	ListedAt time.Time
	// StartedAt is when its process began, or the earliest time at which it may have. It is zero if the engine
	// does not say, and this node has seen no restart.
	StartedAt time.Time
}

// processHistory is what is known of the engine's current process.
type processHistory struct {
	startedAt time.Time            // see Inventory.StartedAt
	listedAt  time.Time            // see Inventory.ListedAt
	unloaded  map[string]time.Time // maxModels at most; beyond, any one is forgotten
	// unbroken says that no outage or restart has come since the last list.
	unbroken bool
}

// Inventory returns a copy.
func (b *Backend) Inventory() Inventory {
	bases := b.BaseNames()
	b.mu.Lock()
	defer b.mu.Unlock()
	h := &b.engine.history
	return Inventory{Bases: bases, Adapters: adaptersOf(b.engine.models.Cards()), Unloaded: maps.Clone(h.unloaded), ListedAt: h.listedAt, StartedAt: h.startedAt}
}

// BaseNames returns Inventory.Bases. For an engine that lists nothing they are the configured names.
func (b *Backend) BaseNames() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.engine.models.BaseNames()
}

// FetchAdapters asks the engine for Inventory.Adapters. It fails if the engine gives no list before ctx ends.
func (b *Backend) FetchAdapters(ctx context.Context) (map[string]string, error) {
	var list struct{ Data []dialect.ModelCard }
	_, err := b.GetJSON(ctx, dialect.ModelsPath, &list)
	return adaptersOf(list.Data), err
}

// AdapterName returns an adapter's own name. Some engines serve it as BASE:NAME.
func AdapterName(base, name string) string { return strings.TrimPrefix(name, base+":") }

func adaptersOf(cards []dialect.ModelCard) map[string]string {
	adapters := make(map[string]string)
	for _, c := range cards {
		if reported.IsAdapter(c) {
			adapters[AdapterName(c.Parent, c.ID)] = c.Root
		}
	}
	return adapters
}

// noteList records a model list that was asked for at a time. before is the previous one.
func (h *processHistory) noteList(before, after []dialect.ModelCard, at time.Time) {
	listed := adaptersOf(after)
	maps.DeleteFunc(h.unloaded, func(name string, _ time.Time) bool {
		_, back := listed[name]
		return back
	})
	for name := range adaptersOf(before) {
		if _, stays := listed[name]; !stays && h.unbroken {
			h.noteUnload(name, at)
		}
	}
	h.unbroken = true
	h.listedAt = time.Time{}
	if len(after) > 0 {
		h.listedAt = at
	}
}

func (h *processHistory) noteUnload(name string, at time.Time) {
	if h.unloaded == nil {
		h.unloaded = make(map[string]time.Time)
	}
	for other := range h.unloaded {
		if len(h.unloaded) < maxModels {
			break
		}
		delete(h.unloaded, other)
	}
	h.unloaded[name] = at
}
