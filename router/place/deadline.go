package place

import (
	"cmp"
	"time"

	"kvca/router/fleet"
	"kvca/router/holding"
	"kvca/state/session"
)

const (
	// MaxAutoWait is the longest timeout that --session-wait auto makes use of. Claude Code has that timeout.
	MaxAutoWait = 10 * time.Minute
	// MinAutoTimeout is the shortest timeout of a client that is queued.
	MinAutoTimeout = 2 * time.Minute
	// MinTimeoutWait is how long a request must have been queued before a disconnect or a second copy counts as a timeout. Users cancel
	// sooner than that, and a trainer's identical samples arrive together.
	MinTimeoutWait = 5 * time.Second
)

// UsableTime returns how long after its arrival a request's first token is due, for a client's timeout. The last tenth is a reserve.
func UsableTime(timeout time.Duration) time.Duration { return min(timeout, MaxAutoWait) / 10 * 9 }

// cachedSchedule is the plan of one pool's queue, which is valid until a time.
type cachedSchedule struct {
	holding.Schedule
	until time.Duration
}

// schedule returns the plan of a pool's queue. Planning sorts all queued requests, so it is done once in reviewEvery. The caller holds
// s.placing.
func (s *Service) schedule(pool string, members []*fleet.Backend) holding.Schedule {
	cached := s.schedules.Get(pool)
	if now := s.tables.Now(); now >= cached.until {
		*cached = cachedSchedule{s.readFleet(pool, members).Schedule(), now + reviewEvery}
	}
	return cached.Schedule
}

// IsDue reports whether a request that router.AutoSessionWait has queued must start now, so that it and those with later deadlines get
// their first tokens in time.
func (p *Place) IsDue() bool {
	p.service.placing.Lock()
	defer p.service.placing.Unlock()
	return p.deadline <= p.service.schedule(p.pool, p.members).DueBy
}

// Urgency is by how much a queued request counts as older than it is. That orders a tenant's requests by earliest deadline first. A session
// that has lost its place before its responses made up for its last wait goes ahead of all others.
func (p *Place) Urgency() time.Duration {
	if p.auto == nil {
		return 0
	}
	urgency := MaxAutoWait - (p.deadline - p.askedAt)
	if lag := p.turn.Lag(); lag > 0 {
		urgency += MaxAutoWait + min(lag, MaxAutoWait)
	}
	return urgency
}

// TurnsHaveStopped reports whether the request has asked under router.AutoSessionWait, which has stopped queueing since.
func (p *Place) TurnsHaveStopped() bool { return p.auto != nil && !p.auto.Records() }

// NoteClientLeft reports that the client has disconnected before the first token. If that looks like a timeout that is shorter than
// the client has said, the session is not queued for a while. Call it before Close. It does nothing on nil.
func (p *Place) NoteClientLeft() {
	if p == nil || !p.wasHeld {
		return
	}
	if now := p.service.tables.Now(); now-p.askedAt >= MinTimeoutWait && now < p.deadline {
		p.auto.putNote(noteLeft, p.client, p.turn.Cache().Backend)
	}
}

// canWait reports whether a request's client will wait in the queue, and then for its first token.
func (a *Auto) canWait(f *holding.Fleet, req *holding.Request) bool {
	if req.Unheld || a.hasNote(noteLeft, clientKey(req)) {
		return false
	}
	// A proxy such as LiteLLM keeps a request open after its client has timed out, so only the retry shows that.
	if first, found := f.EqualWaiter(req); found && f.Now-first.At >= MinTimeoutWait {
		a.putNote(noteLeft, clientKey(req), first.Backend)
		return false
	}
	return f.HasTimeToWait(req)
}

// clientKey is the subject of noteLeft.
func clientKey(req *holding.Request) session.Key { return cmp.Or(req.Session, req.Conversation) }
