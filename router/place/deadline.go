package place

import (
	"cmp"
	"time"

	"kvca/router/fleet"
	"kvca/router/holding"
	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
	"kvca/state/session"
)

const (
	// MaxAutoWait is the longest client timeout that --session-wait auto makes use of. It is Claude Code's timeout.
	MaxAutoWait = 10 * time.Minute
	// MinAutoTimeout is the shortest timeout that a client must have for its requests to be queued.
	MinAutoTimeout = 2 * time.Minute
	// MinTimeoutWait is how long a request must have been queued before a disconnect or a duplicate request counts as a
	// client timeout. An earlier disconnect is probably a user who cancels, and an earlier duplicate is probably one of
	// an RL trainer's identical samples.
	MinTimeoutWait = 5 * time.Second
)

// UsableTime converts a client's timeout to the time from a request's arrival until its first token is due. It leaves
// 10 % of the timeout as a safety margin.
func UsableTime(timeout time.Duration) time.Duration { return min(timeout, MaxAutoWait) / 10 * 9 }

// cachedSchedule is the release schedule of one pool's queue, with the time until which it is valid.
type cachedSchedule struct {
	holding.Schedule
	until time.Duration
}

// schedule returns the release schedule of a pool's queue. Computing a schedule sorts all queued requests, so the
// result is cached for reviewEvery. The caller holds s.placing.
func (s *Service) schedule(pool string, members []*fleet.Backend) holding.Schedule {
	cached := s.schedules.Get(pool)
	if now := s.tables.Now(); now >= cached.until {
		*cached = cachedSchedule{s.readFleet(pool, members).Schedule(), now + reviewEvery}
	}
	return cached.Schedule
}

// IsDue reports whether a request that --session-wait auto has queued must start now, so that both it and the requests
// with later deadlines get their first tokens in time.
func (p *Place) IsDue() bool {
	p.service.placing.Lock()
	defer p.service.placing.Unlock()
	return p.deadline <= p.service.schedule(p.pool, p.members).DueBy
}

// Urgency returns the time to add to a queued request's age when the queue is ordered. It orders a tenant's requests by
// earliest deadline first, with three exceptions:
//
//   - A short prompt gains up to a minute, because it fits sooner and delays the others less.
//   - A session that seems evicted gains two minutes, because its prompt may still be cached. The block map ages a
//     prompt from its first token, but the engine pins the prompt until the response ends.
//   - A session with lag from an earlier wait (see session.Place.Lag) goes ahead of the sessions without lag.
func (p *Place) Urgency() time.Duration {
	urgency := waitlist.HeadStart(room.Precedence(p.turn.Prefill(), MinAutoTimeout), MinAutoTimeout)
	if p.turn.SeemsEvicted() {
		urgency += MinAutoTimeout
	}
	if p.auto == nil {
		return urgency
	}
	urgency += MaxAutoWait - (p.deadline - p.askedAt)
	if lag := p.turn.Lag(); lag > 0 {
		urgency += MaxAutoWait + min(lag, MaxAutoWait)
	}
	return urgency
}

// TurnsHaveStopped reports whether the request asked for its place under --session-wait auto, and auto has since
// stopped queueing requests for the model.
func (p *Place) TurnsHaveStopped() bool { return p.auto != nil && !p.auto.Records() }

// NoteClientLeft records that the client disconnected before the first token. If the client's real timeout appears to
// be shorter than its declared timeout, the session is not queued for the next hour. Call it before Close. It does
// nothing if p is nil.
func (p *Place) NoteClientLeft() {
	if p == nil || !p.wasHeld {
		return
	}
	if now := p.service.tables.Now(); now-p.askedAt >= MinTimeoutWait && now < p.deadline {
		p.auto.putNote(noteLeft, p.client, p.turn.Cache().Backend)
	}
}

// canWait reports whether a request's client can be expected to wait in the queue and then for its first token.
func (a *Auto) canWait(f *holding.Fleet, req *holding.Request) bool {
	if req.Unheld || a.hasNote(noteLeft, clientKey(req)) {
		return false
	}
	// A proxy such as LiteLLM keeps a request open after its own client has timed out, so the client's retry is the
	// only sign of the timeout.
	if first, found := f.EqualWaiter(req); found && f.Now-first.At >= MinTimeoutWait {
		a.putNote(noteLeft, clientKey(req), first.Backend)
		return false
	}
	return f.HasTimeToWait(req)
}

// clientKey returns the key under which noteLeft is set for a request's client.
func clientKey(req *holding.Request) session.Key { return cmp.Or(req.Session, req.Conversation) }
