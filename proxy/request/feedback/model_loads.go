package feedback

import (
	"slices"
	"sync"
	"sync/atomic"

	"kvca/proxy/request/intake"
	"kvca/router/fleet"
	"kvca/router/ticket"
)

// modelLoads tracks which backends are loading a model for a request of this node. The router
// counts a model as loaded from the first request on, yet the requests that follow wait for the
// same load. The zero value is ready, and safe for concurrent use.
type modelLoads struct {
	count atomic.Int64 // len(underWay); lets a fleet without loads skip the lock

	mu       sync.Mutex
	underWay []modelLoad // at most one for each request in flight
}

type modelLoad struct {
	backend *fleet.Backend
	model   string
	// cause is the request that has started the load.
	cause *intake.Record
}

func (l modelLoad) isFor(r *intake.Record) bool { return l.backend == r.Backend && l.model == r.Model }

// join reports whether an attempt has to wait for its model. If it does, leave must follow.
func (m *modelLoads) join(r *intake.Record, t *ticket.Ticket) bool {
	starts := t.LoadsModel()
	if !starts && m.count.Load() == 0 {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if starts {
		m.underWay = append(m.underWay, modelLoad{backend: r.Backend, model: r.Model, cause: r})
		m.count.Store(int64(len(m.underWay)))
	}
	return slices.ContainsFunc(m.underWay, func(l modelLoad) bool { return l.isFor(r) })
}

// finish records a request's first output, which shows that its backend has the model.
func (m *modelLoads) finish(r *intake.Record) {
	if r.LoadsModel {
		m.remove(func(l modelLoad) bool { return l.isFor(r) })
	}
}

// leave records the end of an attempt.
func (m *modelLoads) leave(r *intake.Record) {
	if r.LoadsModel {
		m.remove(func(l modelLoad) bool { return l.cause == r })
	}
}

func (m *modelLoads) remove(isOver func(modelLoad) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.underWay = slices.DeleteFunc(m.underWay, isOver)
	m.count.Store(int64(len(m.underWay)))
}
