package reported

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/backend/dialect"
)

// Engine is a snapshot of what one engine has reported. It must not be modified, except inside
// Latest.Update.
type Engine struct {
	// Dialect identifies the kind of engine. It is dialect.Generic until the engine's responses
	// show the kind.
	Dialect *dialect.Dialect
	Models  Models
	// Properties has what the engine reports outside its metrics, such as its start flags.
	Properties dialect.Properties
	// Version is read only if it determines which requests may specify a rank. It is "" if unknown.
	Version   string
	Role      Role
	RankLimit RankLimit

	// Load is the last scrape of the metrics. It is the zero value after several failed scrapes.
	Load dialect.Load
	// SteppedAt is the time of the last scrape that showed a step of the engine's scheduler.
	SteppedAt time.Time
	Cache     Cache
	// SaltlessStore is the engine's KV store, if that store ignores cache salts.
	SaltlessStore dialect.SaltlessStore

	Process Process
	// Restarts counts the restarts that this node has seen. Generation also counts cache flushes.
	Restarts, Generation uint64
}

// Role is what an engine has reported about its part in KV transfers.
type Role struct {
	Transfer  string // see dialect.Dialect.Transfer
	Mode      string // see dialect.Dialect.ReadMode; "" if unknown
	Version   string // of an engine with NIXL or Mooncake; "" if unknown
	Connector dialect.Connector
}

// Signs returns the rules for interpreting the engine's responses.
func (e *Engine) Signs() dialect.Signs { return e.Dialect.Signs(e.Models.Owner()) }

// MayBeNIM reports whether the engine's kind or its model list is consistent with NVIDIA's NIM.
func (e *Engine) MayBeNIM() bool { return e.Dialect.MayBeNIM || dialect.MayBeNIM1(e.Models.Cards()) }

// ModelMetricsPaths returns the metrics path of each loaded model, and whether the engine has such
// paths.
func (e *Engine) ModelMetricsPaths() (paths []string, perModel bool) {
	return e.Dialect.ModelMetricsPaths(e.Models.Cards())
}

// Latest holds the current snapshot of one engine, and replaces it by copy-on-write. The zero value
// is ready to use, and all methods are safe for concurrent use.
type Latest struct {
	updating sync.Mutex
	engine   atomic.Pointer[Engine]
}

// unknownEngine is the snapshot of an engine that has reported nothing yet.
var unknownEngine = &Engine{Dialect: dialect.Generic}

// Get returns the current snapshot. It takes no lock.
func (l *Latest) Get() *Engine { return cmp.Or(l.engine.Load(), unknownEngine) }

// Update applies change to a copy of the snapshot, and publishes the copy. The copy is shallow, so
// change must replace a map or slice and not write into it. change must not take a lock.
func (l *Latest) Update(change func(*Engine)) {
	l.updating.Lock()
	defer l.updating.Unlock()
	next := *l.Get()
	change(&next)
	l.engine.Store(&next)
}
