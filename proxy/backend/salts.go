package backend

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/backend/dialect"
)

// unsaltedTime is how long status names a path at which nothing has kept a tenant's prompt apart from those of others.
const unsaltedTime = time.Hour

// saltGaps has what weakens the cache salts of one engine, although engines of its kind use them.
type saltGaps struct {
	ignored atomic.Pointer[[]string] // see dialect.Properties.IgnoresSaltAt
	store   atomic.Uint32            // the dialect.SaltlessStore of its last metrics
	usedAt  sync.Map                 // the time of the last request that met a gap, by the path of an endpoint
}

// SaltlessStore returns the engine's KV store if that finds prompts without regard to their salts.
func (g *saltGaps) SaltlessStore() dialect.SaltlessStore {
	return dialect.SaltlessStore(g.store.Load())
}

// IgnoresSaltAt reports whether this engine's version or frontend is known to ignore cache salts at a path.
func (g *saltGaps) IgnoresSaltAt(path string) bool {
	ignored := g.ignored.Load()
	return ignored != nil && slices.Contains(*ignored, path)
}

// ReportUnsalted records that a tenant's request at a path has used a cache that other tenants share.
func (g *saltGaps) ReportUnsalted(path string) { g.usedAt.Store(path, time.Now()) }

// unsaltedPaths lists the paths that ReportUnsalted has lately recorded, sorted.
func (g *saltGaps) unsaltedPaths() (paths []string) {
	for path, at := range g.usedAt.Range {
		if time.Since(at.(time.Time)) < unsaltedTime {
			paths = append(paths, path.(string))
		}
	}
	slices.Sort(paths)
	return paths
}
