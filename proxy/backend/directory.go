package backend

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"kvca/router"
	"kvca/state/ring"
)

// directory says which backends there are and which of them serve a model. Readers get
// sorted lists that never change, mostly without a lock.
//
// A change edits the directory's own list in place and drops the readers' copy of it; the next
// reader makes a new copy. So adding n backends costs n edits, and copies only if there are reads
// in between.
type directory struct {
	mu     sync.Mutex // guards the sets; no other lock is taken while it is held
	all    backendSet
	owners sync.Map // *router.Backend to its *Backend
	models sync.Map // model name to its *backendSet

	sourceModels atomic.Pointer[map[string]bool] // see Pool.SetSourceModels
	sharing      atomic.Pointer[SharingTable]    // by model; nil after a change of models
}

// backendSet is the backends of one model, or all. A model that no backend serves now
// but one has served is known, with an empty list.
type backendSet struct {
	sorted      []*router.Backend // by ID
	fingerprint uint64            // tells sets apart: see Pool.Print
	known       int               // backends that serve the model or have served it, and 1 for its sources
	adapters    int               // backends that say the model is an adapter

	copied atomic.Pointer[backendList] // what readers get; nil after a change
	demand Demand
}

// backendList is a backendSet as readers see it. It is never changed.
type backendList struct {
	backends    []*router.Backend
	fingerprint uint64
	adapter     bool
}

// modelRole is what one backend has to do with a model name. The zero value means that
// it has never served it.
type modelRole struct{ known, served, adapter bool }

// read returns the set's current list.
func (d *directory) read(s *backendSet) *backendList {
	if l := s.copied.Load(); l != nil {
		return l
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if l := s.copied.Load(); l != nil {
		return l
	}
	l := &backendList{backends: slices.Clone(s.sorted), fingerprint: s.fingerprint, adapter: s.adapters > 0}
	s.copied.Store(l)
	return l
}

// readModel returns the list of a model, nil where the model is unknown.
func (d *directory) readModel(name string) *backendList {
	if s, ok := d.models.Load(name); ok {
		return d.read(s.(*backendSet))
	}
	return nil
}

// add enters a backend that serves no model yet.
func (d *directory) add(b *Backend) {
	d.owners.Store(b.facts, b)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all.insert(b.facts)
	d.all.copied.Store(nil)
}

// remove takes out a backend whose models have been taken out before.
func (d *directory) remove(b *Backend) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all.remove(b.facts)
	d.all.copied.Store(nil)
	d.owners.Delete(b.facts)
}

// setModels replaces what is known of b's models, by name. Only the sets of models whose
// role has changed are touched.
func (d *directory) setModels(b *Backend, before, after map[string]modelRole) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for name, role := range after {
		if role != before[name] {
			d.setRole(b.facts, name, before[name], role)
		}
	}
	for name, role := range before {
		if _, stays := after[name]; !stays {
			d.setRole(b.facts, name, role, modelRole{})
		}
	}
}

// setRole changes what b is to one model. d.mu is held.
func (d *directory) setRole(b *router.Backend, name string, before, after modelRole) {
	found, _ := d.models.LoadOrStore(name, new(backendSet))
	s := found.(*backendSet)
	s.known += count(after.known) - count(before.known)
	s.adapters += count(after.adapter) - count(before.adapter)
	switch {
	case after.served && !before.served:
		s.insert(b)
	case before.served && !after.served:
		s.remove(b)
	}
	s.copied.Store(nil)
	d.sharing.Store(nil)
	if s.known == 0 {
		d.models.Delete(name)
	}
}

func count(on bool) int {
	if on {
		return 1
	}
	return 0
}

// find is the place of the ID in the set, or where it would be.
func (s *backendSet) find(id string) (at int, found bool) {
	return slices.BinarySearchFunc(s.sorted, id, func(b *router.Backend, id string) int { return strings.Compare(b.ID, id) })
}

func (s *backendSet) insert(b *router.Backend) {
	if at, found := s.find(b.ID); !found {
		s.sorted = slices.Insert(s.sorted, at, b)
		s.fingerprint ^= ring.Key(b.ID)
	}
}

func (s *backendSet) remove(b *router.Backend) {
	if at, found := s.find(b.ID); found {
		s.sorted = slices.Delete(s.sorted, at, at+1)
		s.fingerprint ^= ring.Key(b.ID)
	}
}
