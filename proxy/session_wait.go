package proxy

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/turn"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/state/collect"
	"kvca/state/queuemsg"
	"kvca/state/session"
)

const (
	// MaxSessionWait bounds Config.SessionWait.
	MaxSessionWait = 24 * time.Hour
	// maxHeldTurns bounds the turns that one node holds. Their bodies may take one part in heldBudgetParts
	// of the body budget.
	maxHeldTurns    = 16384
	heldBudgetParts = 4
	// sessionPoolPrefix stands before the name of a pool in the queue of sessions. No model's name has it.
	sessionPoolPrefix = "\nsessions\n"
)

// How a wait for a place ended, as label values.
const (
	waitPlace      = "place"
	waitLimit      = "limit"
	waitFull       = "full"
	waitReleased   = "released"
	waitClientGone = "client_gone"
)

// NewSessionQueue returns the queue for Services.SessionQueue. It has bounds of its own, so that held
// turns never cause the refusal of another request. bodyBudget is Fixed.BodyBudget.
func NewSessionQueue(bodyBudget int64) *tenant.Queue {
	return tenant.NewQueue(tenant.QueueConfig{MaxWaiting: maxHeldTurns, MaxBytes: bodyBudget / heldBudgetParts}, nil)
}

// Queues passes the messages of peers to Services.Queue or to Services.SessionQueue.
type Queues struct{ Requests, Sessions *tenant.Queue }

// HandleMessage receives a message from a node.
func (q Queues) HandleMessage(node string, m *queuemsg.Message) {
	if strings.HasPrefix(m.Pool, sessionPoolPrefix) {
		q.Sessions.HandleMessage(node, m)
	} else {
		q.Requests.HandleMessage(node, m)
	}
}

// PeerDown reports that a node's link is down.
func (q Queues) PeerDown(node string) {
	q.Requests.PeerDown(node)
	q.Sessions.PeerDown(node)
}

// sessionWaits is a proxy's own state about held turns.
type sessionWaits struct {
	released atomic.Bool
	// lastAtLimit and lastFull are when a wait last ended for these reasons, in Unix nanoseconds.
	lastAtLimit, lastFull atomic.Int64
	ended                 *prometheus.CounterVec
	seconds               prometheus.Histogram
}

func newSessionWaits(reg prometheus.Registerer) *sessionWaits {
	f := collect.With(reg)
	return &sessionWaits{
		ended: f.CounterBy("kvca_session_waits_total",
			"Turns that --session-wait has held, by what ended the wait: a free place, the limit, full (too many were held), released (a drain, a reload or an abort), or client_gone.",
			"reason", waitPlace, waitLimit, waitFull, waitReleased, waitClientGone),
		seconds: f.Histogram("kvca_session_wait_seconds", "Time for which --session-wait has held a turn.",
			[]float64{.1, .5, 1, 2.5, 5, 10, 30, 60, 120, 240, 600, 1800, 3600}),
	}
}

func (w *sessionWaits) count(reason string, waited time.Duration) {
	w.ended.WithLabelValues(reason).Inc()
	w.seconds.Observe(waited.Seconds())
	switch reason {
	case waitLimit:
		w.lastAtLimit.Store(time.Now().UnixNano())
	case waitFull:
		w.lastFull.Store(time.Now().UnixNano())
	}
}

// ReleaseSessions serves all held turns within a quarter of a second, and holds no further one. Call it as
// a drain begins.
func (p *Proxy) ReleaseSessions() { p.sessionWaits.released.Store(true) }

// sessionWait is the limit that is in force, 0 if no turn is held.
func (p *Proxy) sessionWait() time.Duration {
	if p.services.SessionQueue == nil || p.sessionWaits.released.Load() {
		return 0
	}
	return p.config().SessionWait
}

// SessionRoom is the function of tenant.Queue.ShareSized for Services.SessionQueue. It lets one session of
// so many bytes of CBR enter at a time.
func (p *Proxy) SessionRoom(queuePool string, backends uint64, bytes int64) (free int, known bool) {
	pool := strings.TrimPrefix(queuePool, sessionPoolPrefix)
	parsed := turn.ParsePool(pool)
	members, fingerprint := p.turns.Backends(parsed), p.pool.Fingerprint(parsed.Model)
	if p.sessionWait() == 0 || len(members) == 0 || backends != 0 && backends != fingerprint {
		return 0, false
	}
	if p.router.HasPlace(pool, members, bytes) {
		return 1, true
	}
	return 0, true
}

// askPlace asks for room in a cache, and reports whether the turn has to wait for it.
func (x *admission) askPlace() (waits bool) {
	p, r := x.p, &x.routing
	if p.sessionWait() == 0 {
		return false
	}
	w := x.caller.waiter()
	x.placePool = turn.Pool{Model: p.pool.SlotSharing(r.request.Model).Pool, Side: x.placeSide()}
	owner := session.Owner{Tenant: session.NameKey(w.Tenant), Class: uint8(w.Class), Weight: w.Weight}
	r.request.Place = p.router.AskPlace(&r.request, r.shares().OnSide(r.backends, x.placePool.Side), router.Applicant{Pool: x.placePool.Name(), Owner: owner})
	return r.request.Place != nil && r.request.Place.Waits()
}

// takePlace books the turn's room without a wait. It is for a turn that has been admitted for another model.
func (x *admission) takePlace() {
	if x.askPlace() {
		x.routing.request.Place.Enter(x.routing.shares().OnSide(x.routing.backends, x.placePool.Side))
	}
}

// waitForPlace holds a session's turn until a cache has room for it, or for Config.SessionWait. If its model
// can't serve it meanwhile, it goes on with a fallback model. It is never refused for having waited.
func (x *admission) waitForPlace(ctx context.Context) error {
	p, r := x.p, &x.routing
	if !x.askPlace() {
		return nil
	}
	waited, err := p.services.SessionQueue.Enter(ctx, sessionPoolPrefix+x.placePool.Name(), x.heldWaiter(x.caller.waiter()), x.placeRoom())
	x.result.Queued += waited
	if err == nil && waited > 0 {
		defer p.services.SessionQueue.Booked(sessionPoolPrefix + x.placePool.Name())
	}
	if waited > 0 || err != nil {
		p.sessionWaits.count(waitReason(err, r.request.Place), waited)
	}
	if ctx.Err() != nil {
		return errClientGone
	}
	if x.isAborted() {
		return errAborted
	}
	if r.hasBetterModel() {
		return x.switchModel()
	}
	r.request.Place.Enter(p.turns.Backends(x.placePool))
	return nil
}

// heldWaiter completes the waiter of a turn that has to wait.
func (x *admission) heldWaiter(w tenant.Waiter) tenant.Waiter {
	place, began := x.routing.request.Place, time.Now()
	limit := x.p.sessionWait()
	w.Bytes = x.body.booked
	w.Size = place.Bytes()
	w.Backends = x.p.pool.Fingerprint(x.placePool.Model)
	w.Requeue = func() bool {
		return x.p.sessionWait() < min(time.Since(began), limit) || x.isAborted() || x.routing.hasBetterModel() || place.NeedsNoRoom()
	}
	w.Cached = place.Precedence
	return w
}

// placeRoom returns the room for the turn, in a form that outlasts the request.
func (x *admission) placeRoom() tenant.Room {
	p, pool, bytes := x.p, x.placePool, x.routing.request.Place.Bytes()
	return func() int {
		if p.router.HasPlace(pool.Name(), p.turns.Backends(pool), bytes) {
			return 1
		}
		return 0
	}
}

// waitReason names the result of tenant.Queue.Enter for a place.
func waitReason(err error, place *router.Place) string {
	switch {
	case err == nil, errors.Is(err, tenant.ErrRequeue) && place.NeedsNoRoom():
		return waitPlace
	case errors.Is(err, tenant.ErrWaited):
		return waitLimit
	case errors.Is(err, tenant.ErrQueueFull):
		return waitFull
	case errors.Is(err, tenant.ErrRequeue):
		return waitReleased
	}
	return waitClientGone
}

// releasePlace ends the request's turn, if it has asked for a place.
func (x *admission) releasePlace() {
	place := x.routing.request.Place
	x.routing.request.Place = nil
	place.Close(x.end == attempt.Whole || x.end == attempt.Aborted && x.begun && !x.result.Abandoned) // a job goes on with a turn that it has aborted
}
