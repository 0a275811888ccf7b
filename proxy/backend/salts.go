package backend

import (
	"slices"
	"sync"
	"time"
)

// unsaltedTime is how long status lists an unsalted path.
const unsaltedTime = time.Hour

// UnsaltedPaths records the endpoints at which no cache salt has separated a tenant's prompts from
// the prompts of other tenants.
type UnsaltedPaths struct {
	usedAt sync.Map // the time of the last such request, by path
}

// Add records that a tenant's request at a path has used a cache that other tenants share.
func (u *UnsaltedPaths) Add(path string) { u.usedAt.Store(path, time.Now()) }

// recent lists the paths that were added within unsaltedTime, sorted.
func (u *UnsaltedPaths) recent() (paths []string) {
	for path, at := range u.usedAt.Range {
		if time.Since(at.(time.Time)) < unsaltedTime {
			paths = append(paths, path.(string))
		}
	}
	slices.Sort(paths)
	return paths
}
