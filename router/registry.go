package router

import (
	"fmt"
	"sync"

	"kvca/state"
)

// registry hands out the numbers of backends (Backend.Slot), the lowest free one first, so that tables
// indexed by them stay short.
type registry struct {
	mu    sync.Mutex
	taken []bool
	full  int // all numbers below this one are taken

	backends sync.Map // of *Backend, by state.Slot
}

// backend returns the backend with a number, or nil.
func (g *registry) backend(s state.Slot) *Backend {
	found, _ := g.backends.Load(s)
	b, _ := found.(*Backend)
	return b
}

func (g *registry) acquireNumber() (state.Slot, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for g.full < len(g.taken) && g.taken[g.full] {
		g.full++
	}
	if g.full >= state.MaxSlots {
		return 0, fmt.Errorf("all %d slots for backends are taken: remove some", state.MaxSlots)
	}
	if g.full == len(g.taken) {
		g.taken = append(g.taken, false)
	}
	g.taken[g.full] = true
	return state.Slot(g.full), nil
}

func (g *registry) releaseNumber(s state.Slot) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.taken[s] = false
	g.full = min(g.full, int(s))
}

// Add makes a backend known. It starts without load or locations, with the
// standing Starting. It fails only when state.MaxSlots backends are known.
func (r *Router) Add(id string) (*Backend, error) {
	s, err := r.registry.acquireNumber()
	if err != nil {
		return nil, fmt.Errorf("add backend %s: %w", id, err)
	}
	r.loads.Reset(s)
	r.locations.Void(s)
	r.locations.SetMirror(s, 0)
	b := NewBackend(id, s)
	r.registry.backends.Store(s, b)
	return b, nil
}

// Remove forgets a backend: its locations are void and its number is free. Tickets
// that are still open on it may be used and closed as before.
func (r *Router) Remove(b *Backend) {
	b.SetStanding(Draining)
	r.locations.Void(b.Slot)
	r.loads.Reset(b.Slot)
	r.registry.backends.Delete(b.Slot)
	r.registry.releaseNumber(b.Slot)
}

// Void begins a new generation of b: its engine restarted or dropped its cache,
// so nothing that was learned about it holds any more. Its load stays, since
// the requests on it end by themselves.
func (r *Router) Void(b *Backend) { r.locations.Void(b.Slot) }

// Active is the number of requests reserved on b and not over.
func (r *Router) Active(b *Backend) int64 { return r.loads.Load(b.Slot).Active }
