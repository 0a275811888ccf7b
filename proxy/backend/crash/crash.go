// Package crash stops a request that may crash engines, and reports it to the operator.
//
// A valid request can run an engine out of memory. The gateway would then send it to the next
// engine, and the client would send it again, perhaps to another node. So the engines that fail
// while serving a request are counted over all of its repeats, and nodes report them to each other.
//
// Two such engines prove nothing, since a rollout stops engines seconds apart. The gateway then
// only ends its own retries, so each repeat reaches one engine. Once three engines have taken the
// request and gone down, its error tells SDKs not to retry, and its repeats are rejected for a
// while.
//
// A repeat also avoids every backend that has failed the request in any way, while another one is
// left.
//
// A try is one HTTP request of the client, with all of the gateway's own retries. A repeat is a
// further try with the same body. A victim is an engine that has failed while serving a try, and it
// counts as crashed once it is seen to be down or restarted.
package crash

import (
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"golang.org/x/time/rate"

	"kvca/internal/timing"
	"kvca/proxy/backend"
)

const (
	// maxVictims is the number of failed engines after which the gateway stops retrying a request.
	maxVictims = 2
	// maxCrashes is the number of crashed engines after which the request is rejected.
	maxCrashes = 3
	// maxRequests bounds the requests whose victims are remembered, and maxSuspects each list of
	// suspects. The oldest entry goes first.
	maxRequests = 4096
	maxSuspects = 256
	// listTime is how long a suspect is listed once maxCrashes engines have crashed.
	listTime = 10 * time.Minute
	// The log accepts logBurst suspects at once, and then one each logGap.
	logBurst = 20
	logGap   = 10 * time.Second
)

// Request identifies a request during which an engine has failed.
type Request struct {
	// ID is the X-Request-Id. Tenant is "" without a keys file.
	ID, Tenant string
	Model      string
	Key        Key
}

// Trail is what is known about one request and its earlier tries. The zero value has no victims.
type Trail struct {
	key           Key
	victims       victims
	hasFailed     bool     // this try has had a victim
	failures      int      // engine failures during this try, whatever their cause
	failedBy      []string // see FailedBackends
	hasNewFailure bool     // this try has added to failedBy
}

// AtLimit reports whether this try of the request may reach no further engine.
func (t *Trail) AtLimit() bool {
	return t.failures >= maxVictims || t.hasFailed && len(t.victims) >= maxVictims
}

// CountFailure counts an engine that has failed while serving this try. Only AddVictim holds a
// failure against the request's repeats.
func (t *Trail) CountFailure() { t.failures++ }

// Suspect is a request during which engines have failed.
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
	notifyPeers    func(ctx context.Context, report []byte)
	lines, reports *rate.Limiter
	minorReports   *rate.Limiter // limits the reports of requests without victims
	// knownUntil has, by Key.BodyBytes modulo its length, the Unix time until which victimsOf may have
	// such a key.
	knownUntil [maxRequests]atomic.Int64

	mu        sync.Mutex
	victimsOf *simplelru.LRU[Key, victims]
	// failed is separate from victimsOf, so that a flood of rejections can't evict their entries.
	failed                 *simplelru.LRU[Key, failedBackends]
	unconfirmed, confirmed []Suspect // the oldest first
}

// NewDetector returns a detector that knows no request yet. notifyPeers passes a report to
// HandleReport on the other nodes, and is nil on a single node.
func NewDetector(pool *backend.Pool, log *slog.Logger, notifyPeers func(ctx context.Context, report []byte)) *Detector {
	victimsOf, _ := simplelru.NewLRU[Key, victims](maxRequests, nil) // fails only for a size below one
	failed, _ := simplelru.NewLRU[Key, failedBackends](maxRequests, nil)
	return &Detector{
		pool: pool, log: log, notifyPeers: notifyPeers, victimsOf: victimsOf, failed: failed,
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

// Confirmed returns the suspects of the last ten minutes during which three engines went down, the
// oldest first. An engine that returns 500 and keeps serving has not crashed. Confirmed looks at
// the engines, so call it every few seconds.
func (d *Detector) Confirmed() []Suspect {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, key := range d.victimsOf.Keys() {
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

// wentDown also counts an engine that has left the pool: discovery removes a pod that is not ready.
// An engine whose process turns out to have survived was only unreachable.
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

const (
	// failureMemory is how long the repeats of a request avoid the backends that have failed it.
	failureMemory = 10 * time.Minute
	// maxFailedBackends bounds those backends. The oldest goes first.
	maxFailedBackends = 16
)

// failedBackends are those that have failed a request in any way, whether or not it may have
// crashed them.
type failedBackends struct {
	ids []string // the oldest first
	at  time.Time
}

// AddFailedBackend notes a backend that the request's repeats should avoid. key is the key of the
// request.
func (t *Trail) AddFailedBackend(key Key, id string) {
	t.key = key
	t.failedBy = withBackends(t.failedBy, id)
	t.hasNewFailure = true
}

// FailedBackends returns the IDs of the backends that have failed the request, in this try or in
// earlier ones at any node. The caller must not change them.
func (t *Trail) FailedBackends() []string { return t.failedBy }

// withBackends returns a new list that ends with more.
func withBackends(ids []string, more ...string) []string {
	ids = slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return slices.Contains(more, id) })
	ids = append(ids, more...)
	return ids[max(len(ids)-maxFailedBackends, 0):]
}

// recallFailed returns the backends that have failed a request. d.mu is held.
func (d *Detector) recallFailed(key Key) []string {
	if known, _ := d.failed.Peek(key); time.Since(known.at) < failureMemory {
		return known.ids
	}
	return nil
}

func (d *Detector) rememberFailed(key Key, ids []string) {
	if len(ids) == 0 {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failed.Add(key, failedBackends{withBackends(d.recallFailed(key), ids...), time.Now()})
	d.markKnown(key, failureMemory)
}

// A node sends its peers reportBurst reports at once, and then reportsPerSecond. Further ones apply
// only at this node.
const (
	reportBurst      = 512
	reportsPerSecond = 50
)

// Key is what all repeats of a request have in common, at all nodes.
type Key struct {
	BodyBytes uint64 `json:"body_bytes"`
	Hash      uint64 `json:"hash"`
}

// MayKnow reports whether Recall may know a request with a body of that size. It takes no lock, and
// spares nearly all requests the hashing of their body.
func (d *Detector) MayKnow(bodyBytes uint64, now time.Time) bool {
	return now.Unix() < d.knownUntil[bodyBytes%maxRequests].Load()
}

// Recall returns the trail of a request's earlier tries, and for how much longer the request is
// rejected, or 0. It may take a few seconds.
func (d *Detector) Recall(ctx context.Context, key Key) (t Trail, refusedFor time.Duration) {
	d.mu.Lock()
	all := slices.Clone(d.refresh(key))
	failedBy := d.recallFailed(key)
	d.mu.Unlock()
	all.checkEngines(ctx)
	return Trail{key: key, victims: all, failedBy: failedBy}, all.refusedFor()
}

// HasCrashedEngines reports whether a try that has just failed is the last one before the request
// is rejected. It may take a few seconds.
func (d *Detector) HasCrashedEngines(ctx context.Context, t *Trail) bool {
	if !t.hasFailed {
		return false
	}
	d.markCrashes(t.victims)
	t.victims.checkEngines(ctx)
	return t.victims.refusedFor() > 0
}

// refresh brings a request's victims up to date, and returns them. d.mu is held.
func (d *Detector) refresh(key Key) victims {
	all, _ := d.victimsOf.Peek(key)
	all = slices.DeleteFunc(all, victim.hasExpired)
	if len(all) == 0 {
		d.victimsOf.Remove(key)
		return nil
	}
	d.markCrashes(all)
	d.victimsOf.Add(key, all)
	return all
}

// Finish ends a try of a request, and reports its failures to the peers. A complete response clears
// the request. Finish waits half a second at most, even if ctx has ended: a client that has left
// may send the request again.
func (d *Detector) Finish(ctx context.Context, t *Trail, isWhole bool) {
	switch {
	case len(t.victims) == 0 && len(t.failedBy) == 0:
	case isWhole:
		if d.forget(t.key) {
			d.sendReport(ctx, &Trail{key: t.key}, d.limiterFor(t))
		}
	case t.hasFailed, t.hasNewFailure:
		d.remember(t.key, slices.Clone(t.victims))
		d.rememberFailed(t.key, t.failedBy)
		d.sendReport(ctx, t, d.limiterFor(t))
	}
}

func (d *Detector) limiterFor(t *Trail) *rate.Limiter {
	if len(t.victims) == 0 {
		return d.minorReports
	}
	return d.reports
}

func (d *Detector) forget(key Key) (wasKnown bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	hadFailed := d.failed.Remove(key)
	return d.victimsOf.Remove(key) || hadFailed
}

// markKnown makes MayKnow report a request for at least the given time. d.mu is held.
func (d *Detector) markKnown(key Key, memory time.Duration) {
	until := &d.knownUntil[key.BodyBytes%maxRequests]
	until.Store(max(until.Load(), time.Now().Add(memory).Unix()))
}

// remember keeps a request's victims, unless a copy that ran at the same time has had more.
func (d *Detector) remember(key Key, all victims) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(all) > 0 && len(all) >= len(d.refresh(key)) {
		d.victimsOf.Add(key, all)
		d.markKnown(key, crashMemory)
	}
}

// report is part of the peer protocol, as JSON. Without victims and failed backends it clears the
// request.
type report struct {
	Key
	Victims []reportedVictim `json:"victims"`
	// Failed has Trail.FailedBackends.
	Failed []string `json:"failed,omitempty"`
}

type reportedVictim struct {
	Backend string        `json:"backend"`
	Age     time.Duration `json:"age_ns"`
	Crashed bool          `json:"crashed"`
}

func (d *Detector) sendReport(ctx context.Context, t *Trail, limit *rate.Limiter) {
	if d.notifyPeers == nil || !limit.Allow() {
		return
	}
	r := report{Key: t.key, Failed: t.failedBy}
	for _, v := range t.victims {
		r.Victims = append(r.Victims, reportedVictim{Backend: v.id, Age: time.Since(v.failedAt), Crashed: d.wentDown(v)})
	}
	text, _ := json.Marshal(r) // numbers and strings: can't fail
	d.notifyPeers(context.WithoutCancel(ctx), text)
}

// HandleReport handles a peer's report, and ignores a malformed one. It does not block.
func (d *Detector) HandleReport(text []byte) {
	var r report
	if json.Unmarshal(text, &r) != nil || len(r.Victims) > maxKeptVictims || len(r.Failed) > maxFailedBackends {
		return
	}
	if len(r.Victims) == 0 && len(r.Failed) == 0 {
		d.forget(r.Key)
		return
	}
	all := make(victims, len(r.Victims))
	for i, v := range r.Victims {
		all[i] = newVictim(v.Backend, d.pool.Get(v.Backend), time.Now().Add(-max(v.Age, 0)))
		all[i].crashed = v.Crashed
	}
	d.remember(r.Key, all)
	d.rememberFailed(r.Key, withBackends(all.backendIDs(), r.Failed...))
}

const (
	// confirmWindow is how soon after its failure an engine must be seen down or restarted to count
	// as crashed.
	confirmWindow = time.Minute
	// exitTime is how long an engine may pass its health check after its crash.
	exitTime = 2 * time.Second
	// exitCheckGap is the time between two checks meanwhile.
	exitCheckGap = 200 * time.Millisecond
	// crashMemory is how long a crashed engine counts against a request.
	crashMemory = 30 * time.Minute
	// shortRefusal also hits the requests that only ran alongside the one at fault. longRefusal is
	// for a request that has crashed a further engine after that.
	shortRefusal = time.Minute
	longRefusal  = 10 * time.Minute
	// maxKeptVictims bounds the victims that are kept of one request.
	maxKeptVictims = 4
)

// victim is an engine that has failed while serving a request.
type victim struct {
	id       string
	backend  *backend.Backend // nil if a peer has named a backend that this node lacks
	restarts uint64           // of the engine, before the failure
	failedAt time.Time
	crashed  bool // it was seen down or restarted within confirmWindow
}

func newVictim(id string, b *backend.Backend, failedAt time.Time) victim {
	v := victim{id: id, backend: b, failedAt: failedAt}
	if b != nil {
		v.restarts, _ = b.Liveness()
	}
	return v
}

func (v victim) hasExpired() bool {
	age := time.Since(v.failedAt)
	return age > crashMemory || age > confirmWindow && !v.crashed
}

// victims are the victims of one request, the oldest first.
type victims []victim

// with adds a victim. A dying engine may fail several tries of the request, which count once.
func (all victims) with(latest victim) victims {
	all = slices.DeleteFunc(all, func(v victim) bool {
		isSameCrash := v.restarts == latest.restarts && latest.failedAt.Sub(v.failedAt) < confirmWindow
		return v.id == latest.id && (!v.crashed || isSameCrash)
	})
	return append(all[max(len(all)+1-maxKeptVictims, 0):], latest)
}

func (all victims) backendIDs() (ids []string) {
	for _, v := range all {
		ids = append(ids, v.id)
	}
	return ids
}

func (all victims) crashed() victims {
	return slices.DeleteFunc(slices.Clone(all), func(v victim) bool { return !v.crashed })
}

// checkEngines asks the engines of a suspect whether they have stopped, since clients retry sooner
// than health checks notice a crash. If some have, it gives the latest one exitTime to follow.
func (all victims) checkEngines(ctx context.Context) {
	if len(all) < maxCrashes {
		return
	}
	exitedBy := all[len(all)-1].failedAt.Add(exitTime)
	for {
		for i, v := range all {
			all[i].crashed = v.crashed || v.backend != nil && v.backend.StopCheck.HasStopped(ctx)
		}
		crashes := len(all.crashed())
		if crashes == 0 || crashes == len(all) || time.Now().After(exitedBy) || !timing.Sleep(ctx, exitCheckGap) {
			return
		}
	}
}

// refusedFor returns how much longer the request is rejected, or 0.
func (all victims) refusedFor() time.Duration {
	crashed := all.crashed()
	if len(crashed) < maxCrashes {
		return 0
	}
	last, refusal := crashed[len(crashed)-1].failedAt, shortRefusal
	if last.Sub(crashed[maxCrashes-1].failedAt) >= shortRefusal {
		refusal = longRefusal
	}
	return max(time.Until(last.Add(refusal)), 0)
}
