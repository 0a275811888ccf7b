package backend

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// unsaltedTime is how long status names a path at which a tenant's request has gone without the effect of its salt.
const unsaltedTime = time.Hour

// saltGaps are the paths at which an engine does not keep tenants apart, although its kind may.
type saltGaps struct {
	ignored atomic.Pointer[[]string] // see dialect.Properties.IgnoresSaltAt
	usedAt  sync.Map                 // the time of the last such request, by the path of an endpoint
}

// NoteSalt is told of each attempt of a tenant with a cache salt. isSent is false if the salt was left out.
func (g *saltGaps) NoteSalt(path string, isSent bool) {
	if ignored := g.ignored.Load(); !isSent || ignored != nil && slices.Contains(*ignored, path) {
		g.usedAt.Store(path, time.Now())
	}
}

// unsaltedPaths lists the gaps that tenants have lately met, sorted.
func (g *saltGaps) unsaltedPaths() (paths []string) {
	for path, at := range g.usedAt.Range {
		if time.Since(at.(time.Time)) < unsaltedTime {
			paths = append(paths, path.(string))
		}
	}
	slices.Sort(paths)
	return paths
}
