package backend

import (
	"hash/maphash"
	"sync/atomic"
	"time"

	"kvca/proxy/internal/refresh"
	"kvca/router"
)

const (
	// listTimeout bounds a request's wait for model lists.
	listTimeout = time.Second
	// maxListRequests bounds the requests for its model list that wait for a watcher.
	maxListRequests = 4
)

// modelSearch limits how often unknown names have the model lists read.
type modelSearch struct {
	gate     refresh.Gate
	unwaited refresh.Gate      // of RefreshModels
	searched [64]atomic.Uint64 // hashes of names that were searched for
}

var nameSeed = maphash.MakeSeed()

// SearchModel has the model lists read anew for a name that no backend serves, as of an adapter that
// has just been loaded. found tells whether one does afterwards. It takes 2 s at most, and does
// nothing while such names come more often than about once a second.
func (p *Pool) SearchModel(name string, found func() bool) {
	hash := maphash.String(nameSeed, name)
	searched := &p.search.searched[hash%uint64(len(p.search.searched))]
	p.search.gate.Run(refresh.Round{Engines: len(p.All()), Routine: searched.Load() == hash, Read: func() bool {
		if found() { // by the round before
			return true
		}
		ReadModels(p.Backends())
		isNew := found() && searched.Load() != hash // an engine may list a model that it refuses
		searched.Store(hash)
		return isNew
	}})
}

// RefreshModels has the model lists read anew, about once a second at most, and does not wait for that.
func (p *Pool) RefreshModels() {
	p.search.unwaited.Run(refresh.Round{Engines: len(p.All()), Routine: true, Read: func() bool {
		requestModels(p.Backends())
		return false
	}})
}

// requestModels asks the watchers of those backends that are up to read their model lists. Each of them
// then sends once on the channel, which has room for all.
func requestModels(backends []*Backend) (done chan struct{}, asked int) {
	done = make(chan struct{}, len(backends))
	for _, b := range backends {
		if s := b.facts.Standing(); s == router.Unhealthy || s == router.Starting {
			continue
		}
		select {
		case b.listRequests <- done:
			asked++
		default: // it has readings ahead of it already
		}
	}
	return done, asked
}

// ReadModels has the model lists of those backends read that are up, and waits for that for a second
// at most.
func ReadModels(backends []*Backend) {
	done, asked := requestModels(backends)
	timeout := time.After(listTimeout)
	for range asked {
		select {
		case <-done:
		case <-timeout:
			return
		}
	}
}
