// Package crash stops a request that may crash engines, and names it to the operator.
//
// A valid request can run an engine out of memory. The gateway would then send it to the next engine, and the client would
// send it again, perhaps to another node. So the engines that fail under a request are counted over all of its repeats, and
// nodes tell each other of them.
//
// Two such engines prove nothing, since a rollout stops engines seconds apart. The gateway then only ends its own retries, so
// each repeat reaches one engine. Once three engines have taken the request and gone down, its error tells SDKs not to retry,
// and its repeats are refused for a while.
//
// A repeat also avoids every backend that has failed the request in any way, while another one is left (failed_backends.go).
package crash

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"golang.org/x/time/rate"

	"kvca/proxy/backend"
)

const (
	// maxVictims is after how many failed engines the gateway does not retry a request.
	maxVictims = 2
	// maxCrashes is after how many crashed engines the request is refused.
	maxCrashes = 3
	// maxCalls bounds the calls whose victims are remembered, and maxSuspects each list of suspects. The oldest entry goes first.
	maxCalls    = 4096
	maxSuspects = 256
	// listTime is for how long a suspect is listed once maxCrashes engines have crashed.
	listTime = 10 * time.Minute
	// The log takes logBurst suspects at once, and then one each logGap.
	logBurst = 20
	logGap   = 10 * time.Second
)

// Request identifies a request under which an engine has failed.
type Request struct {
	// ID is the X-Request-Id. Tenant is "" without a keys file.
	ID, Tenant string
	Model      string
	Key        Key
}

// Trail is what is known of one request and its earlier tries. The zero value has no victims.
type Trail struct {
	key           Key
	victims       victims
	hasFailed     bool     // this try has had a victim
	failures      int      // of engines under this try, whatever their cause
	failedBy      []string // see FailedBackends
	hasNewFailure bool     // this try has added to them
}

// AtLimit reports whether this try of the request may reach no further engine.
func (t *Trail) AtLimit() bool {
	return t.failures >= maxVictims || t.hasFailed && len(t.victims) >= maxVictims
}

// CountFailure counts an engine that has failed under this try. Only AddVictim holds a failure against the request's repeats.
func (t *Trail) CountFailure() { t.failures++ }

// Suspect is a request whose engines have failed under it.
type Suspect struct {
	ID, Tenant, Model string
	// Backends are the ids of those engines.
	Backends []string

	stoppedAt time.Time
	victims   victims
}

// Detector counts the victims of requests. It is safe for concurrent use.
type Detector struct {
	pool           *backend.Pool
	log            *slog.Logger
	tellPeers      func(ctx context.Context, report []byte)
	lines, reports *rate.Limiter
	minorReports   *rate.Limiter // of requests without victims
	// knownUntil has, by Key.BodyBytes modulo its length, the Unix time until which calls may have such a key.
	knownUntil [maxCalls]atomic.Int64

	mu                     sync.Mutex
	calls                  *simplelru.LRU[Key, victims]
	failed                 *simplelru.LRU[Key, failedBackends] // apart from calls, which a flood of refusals must not push out
	unconfirmed, confirmed []Suspect                           // the oldest first
}

// NewDetector returns a detector that knows no request yet. tellPeers passes a report to HandleReport on the other nodes, and
// is nil on a single node.
func NewDetector(pool *backend.Pool, log *slog.Logger, tellPeers func(ctx context.Context, report []byte)) *Detector {
	calls, _ := simplelru.NewLRU[Key, victims](maxCalls, nil) // fails only for a size below one
	failed, _ := simplelru.NewLRU[Key, failedBackends](maxCalls, nil)
	return &Detector{
		pool: pool, log: log, tellPeers: tellPeers, calls: calls, failed: failed,
		lines: rate.NewLimiter(rate.Every(logGap), logBurst), reports: rate.NewLimiter(reportsPerSecond, reportBurst),
		minorReports: rate.NewLimiter(reportsPerSecond, reportBurst),
	}
}

// AddVictim adds b to the request's trail. A request that reaches the limit is logged.
func (d *Detector) AddVictim(t *Trail, r *Request, b *backend.Backend) {
	now := time.Now()
	t.key = r.Key
	t.victims = t.victims.with(newVictim(b.ID(), b, now))
	t.hasFailed = true
	if len(t.victims) >= maxVictims && d.lines.Allow() {
		d.log.Warn("two engines failed under one request, which may crash engines and is not retried",
			"request_id", r.ID, "tenant", r.Tenant, "model", r.Model, "backends", t.victims.backendIDs())
	}
	if len(t.victims) >= maxCrashes {
		d.addSuspect(Suspect{ID: r.ID, Tenant: r.Tenant, Model: r.Model, stoppedAt: now, victims: slices.Clone(t.victims)})
	}
}

func (d *Detector) addSuspect(s Suspect) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.unconfirmed = appendBounded(d.unconfirmed, s)
}

func appendBounded(list []Suspect, s Suspect) []Suspect {
	return append(list[max(len(list)+1-maxSuspects, 0):], s)
}

// Confirmed returns the suspects of the last ten minutes under which three engines went down, the oldest first. An engine that answers
// 500 and serves on has not crashed. Confirmed looks at the engines, so call it every few seconds.
func (d *Detector) Confirmed() []Suspect {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, key := range d.calls.Keys() {
		d.refresh(key)
	}
	var unconfirmed []Suspect
	for _, s := range d.unconfirmed {
		d.markCrashes(s.victims)
		s.Backends = s.victims.crashed().backendIDs()
		switch {
		case time.Since(s.stoppedAt) > confirmWindow:
		case len(s.Backends) >= maxCrashes:
			d.confirmed = appendBounded(d.confirmed, s)
		default:
			unconfirmed = append(unconfirmed, s)
		}
	}
	d.unconfirmed = unconfirmed
	d.confirmed = slices.DeleteFunc(d.confirmed, func(s Suspect) bool { return time.Since(s.stoppedAt) > listTime })
	return slices.Clone(d.confirmed)
}

// markCrashes brings victims up to date with the pool's health checks.
func (d *Detector) markCrashes(all victims) {
	for i, v := range all {
		all[i].crashed = d.wentDown(v)
	}
}

// wentDown also counts an engine that has left the pool: discovery removes a pod that is not ready. An engine whose process
// turns out to have lived on was only out of reach.
func (d *Detector) wentDown(v victim) bool {
	if v.backend == nil {
		return v.crashed
	}
	restarts, down := v.backend.Liveness()
	if restarts == v.restarts && v.backend.SurvivedOutageAfter(v.failedAt) {
		return false
	}
	return v.crashed || down || restarts != v.restarts || d.pool.Of(v.backend.Facts()) != v.backend
}
