package waiting

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/place"
	"kvca/router/query"
	"kvca/router/queue"
	"kvca/state"
	"kvca/state/queuemsg"
	"kvca/state/session"
)

// placePoolPrefix precedes the name of a pool in Config.SessionQueue. No model's name contains it.
// It is part of the peer protocol.
const placePoolPrefix = "\nsessions\n"

// IsPlacePool reports whether a peer's name of a pool belongs to Config.SessionQueue.
func IsPlacePool(name string) bool { return strings.HasPrefix(name, placePoolPrefix) }

// ReleaseWaiters ends session admission, and the queue of Settings.IsFair, on this node. Their
// requests go on, and no further request waits in them.
func (s *Service) ReleaseWaiters() {
	s.released.Store(true)
	s.Wake()
}

// LongestHold returns the longest time for which session admission may queue a request, for a value
// of Settings.SessionWait.
func LongestHold(sessionWait time.Duration) time.Duration {
	if sessionWait == router.AutoSessionWait {
		return place.MaxAutoWait
	}
	return sessionWait
}

// sessionWait returns Settings.SessionWait, or 0 once this node has stopped queueing sessions.
func (s *Service) sessionWait() time.Duration {
	if !s.schedulesPlaces() || s.released.Load() {
		return 0
	}
	return s.settings.Load().SessionWait
}

// schedulesPlaces reports whether this node can schedule queued sessions. It still can while it
// drains, because its peers keep queueing theirs.
func (s *Service) schedulesPlaces() bool {
	return s.cfg.SessionQueue != nil && s.settings.Load().SessionWait != 0
}

// placeRoom returns 1 if a session with the given bytes of CBR fits into a cache of the pool, and
// otherwise 0. So sessions are admitted one at a time.
func (s *Service) placeRoom(pool Pool, bytes int64) int {
	if s.cfg.Router.HasPlace(pool.Name(), s.Backends(pool), bytes) {
		return 1
	}
	return 0
}

// PlaceRoomForPeer is the function to pass to queue.Queue.Share for Config.SessionQueue. Its
// results are as for RoomForPeer.
func (s *Service) PlaceRoomForPeer(name string, bytes int64) (free int, known bool) {
	pool := ParsePool(strings.TrimPrefix(name, placePoolPrefix))
	if !s.schedulesPlaces() || len(s.Backends(pool)) == 0 {
		return 0, false
	}
	return s.placeRoom(pool, bytes), true
}

// PlaceCounts sums up a model's admitted and queued sessions over all sides. The counts are 0 for a
// model whose pool is named after another model.
func (s *Service) PlaceCounts(model string) place.PlaceCounts {
	sum := s.cfg.Router.PlaceCounts(model)
	for name := range s.settings.Load().Shares {
		side := s.cfg.Router.PlaceCounts(Pool{Model: model, Side: name}.Name())
		sum.Residents += side.Residents
		sum.Waiters += side.Waiters
		sum.LongestWait = max(sum.LongestWait, side.LongestWait)
	}
	return sum
}

// takePlace runs session admission, and sets query.Request.Place. If the request may be queued, it
// waits until a cache has space for it, until its deadline or Settings.SessionWait, or until
// Request.MustLeave. If its pool changes, the request asks again in the new pool, and keeps its
// age. takePlace returns only the context's error, or the error of Request.EndHold.
//
// For example, the caches have space for 16 sessions, and a request of a 17th session arrives.
// takePlace asks the router for a place, and gets none. The request then waits in
// Config.SessionQueue, with the other requests of its Pool. When one of the 16 sessions ends or has
// to yield, the queue admits the request. If its time is up first, the request is forwarded
// although no cache has space.
func (w *waiter) takePlace(ctx context.Context, needs Needs) (err error) {
	sessionWait := w.sessionWait()
	byAuto := sessionWait == router.AutoSessionWait
	if sessionWait == 0 || byAuto && w.cfg.Router.SkipPlace(needs.Routing, needs.Backends, w.owner) {
		return nil
	}
	h := hold{waiter: w, began: time.Now(), limit: LongestHold(sessionWait), byAuto: byAuto}
	reason, hasBegun := "", false
	for h.ask() {
		if w.request.FillsNoCache() {
			h.giveUpPlace()
			break
		}
		if !needs.MayBeHeld || byAuto && w.request.MayBeTooLong() {
			h.place.Enter(w.Backends(h.pool))
			break
		}
		if !hasBegun {
			hasBegun = true
			w.request.BeginHold()
		}
		if reason = h.wait(ctx); !h.moves {
			break
		}
		h.place.Close(false)
		reason = waitPlace
	}
	if hasBegun {
		err = w.request.EndHold(ctx)
	}
	if reason != "" {
		w.heldTurns.count(reason, time.Since(h.began))
	}
	return cmp.Or(ctx.Err(), err)
}

func (w *waiter) owner() session.Owner {
	described := w.request.Waiter()
	return session.Owner{Tenant: session.NameKey(described.Tenant), Class: uint8(described.Class), Weight: described.Weight}
}

// hold is the state of one call of takePlace.
type hold struct {
	*waiter
	began time.Time
	limit time.Duration // as of the start of the wait; a reload may lower it, but not raise it
	// byAuto says that the wait began under router.AutoSessionWait. cutShort is then the reason for
	// which auto ended the wait, or "".
	byAuto   bool
	cutShort string
	pool     Pool
	place    *place.Place
	moves    bool // the last wait ended because the request belongs in another pool
}

// placePool returns the pool in whose caches the request's session belongs at this moment.
func (h *hold) placePool() (Pool, *query.Request, []*fleet.Backend) {
	q, backends := h.request.Candidates()
	return h.sideOf(q.Model, h.cfg.Router.Choices(q, backends)), q, backends
}

// ask asks the router for a place in a cache, and reports whether the request has to wait for it.
func (h *hold) ask() (waits bool) {
	pool, q, backends := h.placePool()
	applicant := router.Applicant{Pool: pool.Name(), Owner: h.owner(), Auto: h.byAuto}
	described := h.request.Waiter()
	q.Waited = time.Since(described.Since)
	// A proxy between the client and the gateway may time out sooner than the client specifies.
	if learned := h.timeouts.learned(described.Tenant, described.Timeout, time.Now()); learned > 0 {
		q.FirstTokenTimeout = min(q.FirstTokenTimeout, learned)
	}
	q.Place = h.cfg.Router.AskPlace(q, h.settings.Load().Shares.OnSide(backends, pool.Side), applicant)
	h.pool = pool
	h.place = q.Place
	h.moves = false
	return h.place != nil && h.place.Waits()
}

// giveUpPlace lets the request go on without a place.
func (h *hold) giveUpPlace() {
	q, _ := h.request.Candidates()
	q.Place = nil
	h.place.Close(false)
}

// wait queues the request in its pool, and then takes its place, unless the request moves or
// leaves. It returns why the wait ended, or "" if the request did not wait.
func (h *hold) wait(ctx context.Context) (reason string) {
	changed := h.subscribe()
	defer h.unsubscribe(changed)
	defer h.place.Watch(changed)()
	review := time.AfterFunc(h.limit, func() { state.Wake(changed) })
	defer review.Stop()

	service, pool, bytes := h.Service, h.pool, h.place.Bytes()
	name, described := placePoolPrefix+pool.Name(), h.request.Waiter()
	described.Person, described.User = 0, 0 // round-robin between users would override the order that keeps sessions cached
	described.Size = bytes
	described.Limit = queuemsg.PlaceLimit
	described.Cached = nil
	described.Since = h.began.Add(-h.place.Urgency())
	described.Deadline = h.began.Add(h.limit)
	described.Changed = changed
	described.Requeue = func() bool { return h.mustEnd(review) }
	described.Admission = new(queue.Admission)
	defer described.Admission.Release()
	waited, err := h.cfg.SessionQueue.Enter(ctx, name, described, func() int { return service.placeRoom(pool, bytes) })
	h.forPlace += waited
	h.held += waited
	h.heldByAuto = h.byAuto && h.held >= autoReviewGap
	if waited > 0 || err != nil {
		reason = h.reasonOf(err)
	}
	if !h.moves && ctx.Err() == nil && !h.request.MustLeave() {
		h.place.Enter(h.Backends(pool))
	}
	return reason
}

// autoReviewGap is how often a request asks whether router.AutoSessionWait releases it.
const autoReviewGap = time.Second

// mustEnd reports whether the request should leave the queue without being admitted. It also sets
// the timer for the next check, which is due at a limit that a reload has lowered, or at auto's
// next review.
func (h *hold) mustEnd(review *time.Timer) bool {
	if limit := LongestHold(h.sessionWait()); limit < h.limit {
		left := limit - time.Since(h.began)
		if left <= 0 {
			return true
		}
		review.Reset(left)
	}
	if h.byAuto {
		if h.cutShort = h.whyAutoEnds(); h.cutShort != "" {
			return true
		}
		h.request.BeginHold() // its tenant may have had too many paused requests before
		review.Reset(autoReviewGap)
	}
	if h.request.MustLeave() || h.place.NeedsNoRoom() {
		return true
	}
	pool, _, _ := h.placePool()
	h.moves = pool != h.pool
	return h.moves
}

// whyAutoEnds returns the reason for which router.AutoSessionWait releases the request, or "" if it
// keeps waiting.
func (h *hold) whyAutoEnds() string {
	switch {
	case h.place.TurnsHaveStopped():
		return waitReleased
	case h.place.IsDue():
		return waitLimit
	case h.request.CrowdsBodyBudget():
		return waitFull
	}
	return ""
}

// reasonOf converts the result of queue.Queue.Enter into a label value.
func (h *hold) reasonOf(err error) string {
	switch {
	case err == nil && len(h.cfg.Router.Choices(h.request.Candidates())) == 0:
		return waitReleased // no backend is left, so the request was admitted only to fail
	case err == nil, errors.Is(err, queue.ErrRequeue) && h.place.NeedsNoRoom():
		return waitPlace
	case errors.Is(err, queue.ErrWaited):
		return waitLimit
	case errors.Is(err, queue.ErrFull):
		return waitFull
	case errors.Is(err, queue.ErrRequeue):
		return cmp.Or(h.cutShort, waitReleased)
	}
	return waitClientGone
}

// How a wait for a place ended, as label values.
const (
	waitPlace      = "place"
	waitLimit      = "limit"
	waitFull       = "full"
	waitReleased   = "released"
	waitClientGone = "client_gone"
)

// heldTurns has the metrics of the waits for a place.
type heldTurns struct {
	// lastAtLimit and lastFull are when a wait last ended for these reasons, in Unix nanoseconds.
	lastAtLimit, lastFull atomic.Int64
	ended                 *prometheus.CounterVec
	seconds               prometheus.Histogram
}

func newHeldTurns(reg prometheus.Registerer) *heldTurns {
	f := collect.With(reg)
	return &heldTurns{
		ended: f.CounterBy("kvca_session_waits_total",
			"Requests delayed by --session-wait, by what ended the wait: place (the session was admitted), limit (the longest wait was reached), full (too many requests were queued), released (a drain, a reload, an abort, no backend is left, or auto has stopped queueing), or client_gone.",
			"reason", waitPlace, waitLimit, waitFull, waitReleased, waitClientGone),
		seconds: f.Histogram("kvca_session_wait_seconds", "Time that a request was queued by session admission (--session-wait).",
			[]float64{.1, .5, 1, 2.5, 5, 10, 30, 60, 120, 240, 600, 1800, 3600}),
	}
}

func (h *heldTurns) count(reason string, waited time.Duration) {
	h.ended.WithLabelValues(reason).Inc()
	h.seconds.Observe(waited.Seconds())
	switch reason {
	case waitLimit:
		h.lastAtLimit.Store(time.Now().UnixNano())
	case waitFull:
		h.lastFull.Store(time.Now().UnixNano())
	}
}

// ServedWithoutPlace returns when a request was last served without a place because its wait
// reached the limit, and when because too many requests were queued. Each time is the Unix epoch if
// that has never happened.
func (s *Service) ServedWithoutPlace() (atLimit, full time.Time) {
	return time.Unix(0, s.heldTurns.lastAtLimit.Load()), time.Unix(0, s.heldTurns.lastFull.Load())
}
