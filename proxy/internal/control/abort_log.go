package control

import (
	"sync"
	"sync/atomic"

	lru "github.com/hashicorp/golang-lru/v2"

	"kvca/proxy/backend"
	"kvca/state/session"
)

const (
	// maxAborted is how many named requests a log keeps; the oldest go first. Waiters look four times a second.
	maxAborted = 1 << 16
	// maxAbortedModels is the same for aborts of whole models.
	maxAbortedModels = 1 << 10
)

// AbortLog numbers the aborts that a node has heard of. A request notes the number when it arrives, and asks
// whether a later abort has ended it. It is safe for concurrent use.
type AbortLog struct {
	last atomic.Uint64

	adding   sync.Mutex
	models   *lru.Cache[string, uint64] // the number of the last abort of all their requests
	requests *lru.Cache[session.Key, uint64]
}

// NewAbortLog returns an empty log.
func NewAbortLog() *AbortLog {
	models, _ := lru.New[string, uint64](maxAbortedModels) // it fails only for a size of 0
	requests, _ := lru.New[session.Key, uint64](maxAborted)
	return &AbortLog{models: models, requests: requests}
}

// Last is the number of the latest abort, 0 for none.
func (l *AbortLog) Last() uint64 { return l.last.Load() }

// Add records an abort.
func (l *AbortLog) Add(a Abort) {
	l.adding.Lock()
	defer l.adding.Unlock()
	number := l.last.Load() + 1
	if a.All {
		l.models.Add(a.Model, number)
	}
	for _, key := range a.Requests {
		l.requests.Add(key, number)
	}
	l.last.Store(number)
}

// Ended reports whether an abort since its arrival has ended a request. sharesEngines tells the models whose engines
// serve it.
func (l *AbortLog) Ended(t *backend.AbortTarget, sharesEngines func(model string) bool) bool {
	since := t.Arrival
	if since == l.Last() {
		return false
	}
	for _, model := range l.models.Keys() {
		if number, _ := l.models.Peek(model); number > since && (model == "" || sharesEngines(model)) {
			return true
		}
	}
	for _, key := range requestKeys(t.IDs[:]) {
		if number, _ := l.requests.Peek(key); number > since {
			return true
		}
	}
	return false
}
