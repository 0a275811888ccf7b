package backend

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router"
)

// Bounds of what is remembered of engines without a path: one that is updated has it later.
const (
	missingPathTime = time.Minute
	maxMissingPaths = 4096 // over all backends
)

// missingPaths remembers which backends have no such path, as older versions of an engine.
type missingPaths struct {
	some atomic.Bool // or nothing has to be looked up
	mu   sync.Mutex
	list []missingPath
}

type missingPath struct {
	path    string
	backend *router.Backend
	until   time.Time
}

// ReportMissingPath notes for a minute that a backend has no such path.
func (p *Pool) ReportMissingPath(b *router.Backend, path string) {
	m := &p.missing
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	m.list = slices.DeleteFunc(m.list, func(e missingPath) bool { return !now.Before(e.until) || e.backend == b && e.path == path })
	if len(m.list) < maxMissingPaths {
		m.list = append(m.list, missingPath{path, b, now.Add(missingPathTime)})
	}
	m.some.Store(true)
}

// BackendsWithoutPath are the backends that have no such path, as far as that is known.
func (p *Pool) BackendsWithoutPath(path string) (list []*router.Backend) {
	m := &p.missing
	if !m.some.Load() {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	m.list = slices.DeleteFunc(m.list, func(e missingPath) bool { return !now.Before(e.until) })
	m.some.Store(len(m.list) > 0)
	for _, e := range m.list {
		if e.path == path {
			list = append(list, e.backend)
		}
	}
	return list
}
