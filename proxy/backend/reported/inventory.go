package reported

import (
	"maps"
	"strings"
	"time"

	"kvca/proxy/backend/dialect"
)

// Inventory is what an engine holds that commands can change, as this node has last seen it.
type Inventory struct {
	// Bases are the names of the engine's base model, in the engine's order.
	Bases []string
	// Adapters has the files of each adapter that the engine lists, by the adapter's own name.
	Adapters map[string]string
	// Unloaded says when adapters have left the engine's list while it ran.
	Unloaded map[string]time.Time
	// ListedAt is when the engine was asked for that list. It is zero for an engine that lists
	// nothing.
	ListedAt time.Time
	// StartedAt is when the engine's process began, or the earliest time at which it may have. It
	// is zero if the engine does not say, and this node has seen no restart.
	StartedAt time.Time
}

// Process is what is known about the engine's current process.
type Process struct {
	StartedAt time.Time // see Inventory.StartedAt
	ListedAt  time.Time // see Inventory.ListedAt
	// Unbroken is true if there has been no outage or restart since the last model list.
	Unbroken bool
	// unloaded drops an arbitrary entry at the limit of dialect.MaxModels.
	unloaded map[string]time.Time
}

// Inventory returns the parts of the snapshot that commands can change. The caller may modify the
// result.
func (e *Engine) Inventory() Inventory {
	p := &e.Process
	return Inventory{Bases: e.Models.BaseNames(), Adapters: AdaptersOf(e.Models.Cards()), Unloaded: maps.Clone(p.unloaded), ListedAt: p.ListedAt, StartedAt: p.StartedAt}
}

// AdapterName returns an adapter's own name. Some engines serve it as BASE:NAME.
func AdapterName(base, name string) string { return strings.TrimPrefix(name, base+":") }

// AdaptersOf returns Inventory.Adapters for a model list.
func AdaptersOf(cards []dialect.ModelCard) map[string]string {
	adapters := make(map[string]string)
	for _, c := range cards {
		if IsAdapter(c) {
			adapters[AdapterName(c.Parent, c.ID)] = c.Root
		}
	}
	return adapters
}

// RecordList records a model list that was asked for at the given time. before is the previous one.
func (p *Process) RecordList(before, after []dialect.ModelCard, at time.Time) {
	listed := AdaptersOf(after)
	p.unloaded = maps.Clone(p.unloaded)
	maps.DeleteFunc(p.unloaded, func(name string, _ time.Time) bool {
		_, back := listed[name]
		return back
	})
	for name := range AdaptersOf(before) {
		if _, stays := listed[name]; !stays && p.Unbroken {
			p.recordUnload(name, at)
		}
	}
	p.Unbroken = true
	p.ListedAt = time.Time{}
	if len(after) > 0 {
		p.ListedAt = at
	}
}

func (p *Process) recordUnload(name string, at time.Time) {
	if p.unloaded == nil {
		p.unloaded = make(map[string]time.Time)
	}
	for other := range p.unloaded {
		if len(p.unloaded) < dialect.MaxModels {
			break
		}
		delete(p.unloaded, other)
	}
	p.unloaded[name] = at
}
