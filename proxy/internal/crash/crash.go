// Package crash stops a request that may crash engines, and names it to the operator.
//
// A valid request can run an engine out of memory. The gateway would then send it to the next engine, and the client's SDK
// would send it twice more. So the engines that fail under a request are counted over all tries of one SDK call. At two
// engines the request is a suspect: no further engine gets it, and its error tells the SDK not to retry.
package crash

import (
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"golang.org/x/time/rate"

	"kvca/proxy/backend"
)

const (
	// maxVictims is how many engines may fail under one call.
	maxVictims = 2
	// maxCalls bounds the calls whose victims are remembered, and maxSuspects each list of suspects. The oldest entry goes first.
	maxCalls    = 4096
	maxSuspects = 256
	// retryWindow is how long a call's victims count for the SDK's next try, which may wait in the queue.
	retryWindow = 10 * time.Minute
	// confirmWindow is how soon all victims must be seen down or restarted for a suspect to be listed, which lasts for listTime.
	confirmWindow = time.Minute
	listTime      = 10 * time.Minute
	// The log takes logBurst suspects at once, and then one each logGap.
	logBurst = 20
	logGap   = 10 * time.Second
)

// Request identifies a request under which an engine has failed.
type Request struct {
	// ID is the X-Request-Id. Tenant is "" without a keys file.
	ID, Tenant string
	Origin     backend.Origin
	// Header is the client's. The vendors' SDKs mark their retries in it.
	Header http.Header
}

func (r *Request) isSDKRetry() bool {
	count := r.Header.Get("X-Stainless-Retry-Count")
	return count != "" && count != "0"
}

// victim is an engine that has failed under a request.
type victim struct {
	backend  *backend.Backend
	restarts uint64 // of the engine, before the failure
	failedAt time.Time
}

// Victims are the engines that have failed under one call. The zero value has none.
type Victims []victim

// AtLimit reports whether the request is a suspect, which no further engine may get.
func (v Victims) AtLimit() bool { return len(v) >= maxVictims }

func (v Victims) backendIDs() (ids []string) {
	for _, one := range v {
		ids = append(ids, one.backend.ID())
	}
	return ids
}

// Suspect is a request whose engines have failed under it.
type Suspect struct {
	ID, Tenant, Model string
	// Backends are the ids of those engines.
	Backends []string

	stoppedAt time.Time
	stillUp   Victims // not seen down or restarted so far
}

// callKey is what all tries of one SDK call have in common.
type callKey struct {
	client string
	prompt uint64
}

// Detector counts the victims of the requests of one node. It is safe for concurrent use.
type Detector struct {
	pool  *backend.Pool
	log   *slog.Logger
	lines *rate.Limiter

	mu                     sync.Mutex
	calls                  *simplelru.LRU[callKey, Victims]
	unconfirmed, confirmed []Suspect // the oldest first
}

// NewDetector returns a detector that knows no request yet.
func NewDetector(pool *backend.Pool, log *slog.Logger) *Detector {
	calls, _ := simplelru.NewLRU[callKey, Victims](maxCalls, nil) // fails only for a size below one
	return &Detector{pool: pool, log: log, lines: rate.NewLimiter(rate.Every(logGap), logBurst), calls: calls}
}

// AddVictim returns the request's victims with b among them. An SDK's retry inherits the victims of its earlier tries at this
// node. A request that reaches the limit is logged.
func (d *Detector) AddVictim(victims Victims, r *Request, b *backend.Backend) Victims {
	if victims.AtLimit() {
		return victims
	}
	restarts, _ := b.Liveness()
	key, now := callKey{r.Origin.Client, r.Origin.Prompt}, time.Now()
	d.mu.Lock()
	if len(victims) == 0 && r.isSDKRetry() {
		earlier, _ := d.calls.Get(key)
		victims = slices.DeleteFunc(slices.Clone(earlier), func(v victim) bool { return v.backend == b || now.Sub(v.failedAt) > retryWindow })
	}
	victims = append(slices.Clip(victims), victim{backend: b, restarts: restarts, failedAt: now})
	d.calls.Add(key, victims[len(victims)-1:])
	d.mu.Unlock()
	if victims.AtLimit() {
		d.addSuspect(Suspect{ID: r.ID, Tenant: r.Tenant, Model: r.Origin.Model, Backends: victims.backendIDs(), stoppedAt: now, stillUp: slices.Clone(victims)})
	}
	return victims
}

func (d *Detector) addSuspect(s Suspect) {
	if d.lines.Allow() {
		d.log.Warn("two engines failed under one request, which may crash engines and is not retried",
			"request_id", s.ID, "tenant", s.Tenant, "model", s.Model, "backends", s.Backends)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.unconfirmed = appendBounded(d.unconfirmed, s)
}

func appendBounded(list []Suspect, s Suspect) []Suspect {
	return append(list[max(len(list)+1-maxSuspects, 0):], s)
}

// Confirmed returns the suspects of the last ten minutes whose engines all went down, the oldest first. An engine that answers
// 500 and serves on has not crashed. Confirmed looks at the engines, so call it every few seconds.
func (d *Detector) Confirmed() []Suspect {
	d.mu.Lock()
	defer d.mu.Unlock()
	var unconfirmed []Suspect
	for _, s := range d.unconfirmed {
		s.stillUp = slices.DeleteFunc(s.stillUp, d.wentDown)
		switch {
		case time.Since(s.stoppedAt) > confirmWindow:
		case len(s.stillUp) == 0:
			d.confirmed = appendBounded(d.confirmed, s)
		default:
			unconfirmed = append(unconfirmed, s)
		}
	}
	d.unconfirmed = unconfirmed
	d.confirmed = slices.DeleteFunc(d.confirmed, func(s Suspect) bool { return time.Since(s.stoppedAt) > listTime })
	return slices.Clone(d.confirmed)
}

// wentDown also counts an engine that has left the pool: discovery removes a pod that is not ready.
func (d *Detector) wentDown(v victim) bool {
	restarts, down := v.backend.Liveness()
	return down || restarts != v.restarts || d.pool.Of(v.backend.Facts()) != v.backend
}
