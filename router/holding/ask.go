package holding

import (
	"time"

	"kvca/state/session"
)

const (
	// A resident runs minStay turns before it can be made to yield its place for fairness, and maxStay turns before it
	// yields to any waiter. Each swap costs a full prefill and delays the last sessions of a batch: a maxStay of 256
	// delayed them by 4 %.
	minStay = 4
	maxStay = 512
	// A request that follows a short pause counts as part of a session, even if no place was kept for it. A pause is
	// short up to the refill time divided by shortPausesPerRefill, and at most up to maxShortPause, which is less than
	// a person needs to read a response.
	shortPausesPerRefill = 8
	maxShortPause        = 5 * time.Second
	// rotateAfter is how long a request must be queued under --session-wait auto before residents begin to rotate.
	rotateAfter = 220 * time.Second
	// questionShare is the fraction of the caches that questions may use ahead of the waiters.
	questionShare = 0.25
)

// Request describes a turn that asks for a place.
type Request struct {
	// ID is a random number. It becomes the ID of the place if the turn does not continue an earlier one.
	ID uint64
	// Conversation and Session are as in session.Place. Parent is the session that started this sub-agent, or 0.
	Conversation, Session, Parent session.Key
	// Agent is true if more turns are expected, because the client sent a session ID or tools.
	Agent bool
	// Unheld is true if the request cannot be queued.
	Unheld bool
	// Deadline is when the first token is due, or 0. Schedule is the queue's latest release schedule.
	Deadline time.Duration
	Schedule Schedule
	Owner    session.Owner
	// Chain has the prompt's block hashes and must not be empty. Each block has BlockSize bytes. Bytes is the length of
	// the prompt.
	Chain     []uint64
	BlockSize int
	Bytes     int64
}

// Ask decides whether a turn runs now or is queued, and records its place accordingly. It returns nil if the prompt is
// too short to need a place.
func (f *Fleet) Ask(req *Request) *Turn {
	if isShort(req.Bytes, f.meanBytes) {
		return nil
	}
	t := &Turn{table: f.Table, cacheBytes: f.meanBytes, deadline: req.Deadline, schedule: req.Schedule}
	p := &t.place
	*p = f.newPlace(req, session.LandmarksOf(req.Chain, req.BlockSize))
	isLate := false
	if last, known := f.Table.Previous(req.Conversation, req.Chain, req.Bytes); known {
		isLate = last.Stage == session.Paused && f.Now-last.At > max(last.Keep, shortPause(f.Refill()))
		t.continueFrom(f, &last, req.BlockSize)
	} else if req.Agent {
		p.Opens = true
		p.Stay = f.firstStay(req)
	}
	if isLate && !req.Agent {
		p.Stay = 0
	}
	t.pays = f.Pays() && (!p.IsQuestion() || f.state.HasSessions)
	shared := f.Table.SharedBytes(p, nil, f.Now)
	p.Bytes = max(req.Bytes-shared, 0)
	t.prefill = prefillTime(float64(p.Bytes), f.PrefillRate)
	t.neededNoRoom = isShort(p.Bytes, f.meanBytes)
	p.Probe = ownProbe(req.Chain, int(shared)/req.BlockSize)
	if t.home == nil {
		t.moveTo(t.roomiest(f))
	}
	switch {
	case req.Unheld, t.mayRun(f, isLate):
		p.Stage = session.Running
	case req.Deadline > 0:
		p.Keep = req.Deadline - f.Now
	}
	f.Table.Record(*p)
	return t
}

func (f *Fleet) newPlace(req *Request, landmarks session.Landmarks) session.Place {
	return session.Place{
		ID: req.ID, Model: f.Model, Conversation: req.Conversation, Session: req.Session, Owner: req.Owner, Unheld: req.Unheld,
		Landmarks: landmarks, PromptBytes: req.Bytes, At: f.Now, Since: f.Now,
	}
}

// Unasked is an agent's turn that is running without having asked for a place. Its Chain is nil, because the chain's
// memory may be reused before the turn ends.
type Unasked struct {
	Request
	landmarks session.Landmarks
	probe     session.Probe
}

// NewUnasked copies the parts of req that Adopt needs.
func NewUnasked(req *Request) Unasked {
	u := Unasked{*req, session.LandmarksOf(req.Chain, req.BlockSize), session.ProbeOf(req.Chain)}
	u.Chain = nil
	return u
}

// Adopt records an Unasked turn as the running first turn of its session, in the least full cache of f. Like Ask, it
// returns nil if the prompt is too short to need a place.
func (f *Fleet) Adopt(u *Unasked) *Turn {
	if isShort(u.Bytes, f.meanBytes) {
		return nil
	}
	t := &Turn{table: f.Table, cacheBytes: f.meanBytes, place: f.newPlace(&u.Request, u.landmarks)}
	p := &t.place
	p.Stage = session.Running
	p.Opens = true
	p.Stay = f.firstStay(&u.Request)
	p.Probe = u.probe
	p.Bytes = max(u.Bytes-f.Table.SharedBytes(p, nil, f.Now), 0)
	t.neededNoRoom = isShort(p.Bytes, f.meanBytes)
	t.Settle(f)
	return t
}

func shortPause(refill time.Duration) time.Duration {
	return min(refill/shortPausesPerRefill, maxShortPause)
}

// ownProbe returns a probe that lies after the shared blocks of a chain, so that it cannot match another session.
func ownProbe(chain []uint64, sharedBlocks int) session.Probe {
	from := min(sharedBlocks, len(chain)-1)
	probe := session.ProbeOf(chain[from:])
	probe.Index += from
	return probe
}

// continueFrom carries over the state of the session's previous turn, including its place if it still has one.
func (t *Turn) continueFrom(f *Fleet, last *session.Place, blockSize int) {
	p := &t.place
	p.Turn = last.Turn + 1
	p.Lag = last.Lag
	if last.Model == p.Model {
		p.ID = last.ID
	} else { // a place cannot move to another model, so end it and start a new one
		ended := *last
		ended.Stage = session.Ended
		ended.At = f.Now
		f.Table.Record(ended)
	}
	p.Stay = last.Stay + 1
	home := f.find(last.Cache)
	if home == nil || !last.IsResident(f.Now) {
		return
	}
	if last.IsQuestion() && home.fill(home.usage.Usage) > 1 {
		return // a question was never queued, so its follow-up must not displace another session
	}
	t.moveTo(home)
	t.home = &Cache{Name: last.Cache, Generation: last.Generation}
	t.hadRoom = home.usage.Bytes <= int64(tightFill*float64(home.Size.Bytes)) || home.usage.Sessions <= home.Size.Sessions
	t.isCached = last.Stage == session.Running || f.Holds(last.Backend, last.Probe.Hash)
	p.Since = last.Since
	t.expectedBytes = int64(last.Probe.Index * blockSize)
}

// firstStay returns the Stay for an agent's prompt that continues no earlier prompt. A sub-agent continues its parent's
// stay, and an agent that has compacted its history continues its own. Any other prompt starts at 1, or counts as a
// question if its tenant's first turns are rarely followed by a second turn.
func (f *Fleet) firstStay(req *Request) uint32 {
	for _, key := range []session.Key{req.Session, req.Parent} {
		if kin, ok := f.Table.Resident(key, f.Now); ok {
			return kin.Stay + 1
		}
	}
	if !f.Table.OpeningsGoOn(f.Model, req.Owner.Tenant, f.Refill()) {
		return 0
	}
	return 1
}

// mayRun reports whether the turn may start without being queued. isLate is true if the session returns from a pause
// that was too long to keep its place for.
func (t *Turn) mayRun(f *Fleet, isLate bool) bool {
	p := &t.place
	othersWait := f.state.Waiters.Sessions > 0
	switch {
	case !f.Pays(), t.neededNoRoom, !f.canEverHold(p.PromptBytes):
		return true
	case t.home != nil:
		return !t.yields(f)
	case isLate:
		return !f.Table.OwesPlace(p)
	case p.IsQuestion():
		withinShare := float64(f.state.Questions.Bytes) < questionShare*f.meanBytes*float64(len(f.Caches))
		return !othersWait || withinShare && !f.Table.OwesPlace(p)
	}
	return !othersWait && f.hasRoom(p.Bytes)
}

// yields reports whether a resident must give up its place and be queued like a new session.
//
// Apart from fairness and rotation, a resident runs for as long as it would hit the cache, since the engine, and not
// the gateway, chooses which prompts to evict. The resident would miss if its prompt is already evicted, or if it would
// have to wait inside the engine while running requests overwrite the prompt. Recomputing the prompt would then evict
// the next session, and so on. Queueing the request stops this cascade at its start.
func (t *Turn) yields(f *Fleet) bool {
	p := &t.place
	if f.HasWaiters() && (p.Stay > maxStay || p.Stay > minStay && (f.Table.OwesPlace(p) || t.rotates(f))) {
		p.Stay = 1
		return true
	}
	home := f.find(p.Cache)
	running := session.Usage{Sessions: home.usage.Running, Bytes: home.usage.RunningBytes}
	isEvicted := !t.isCached && home.fill(home.usage.Usage) > tightFill
	return isEvicted || running.Sessions > 0 && home.fill(running.With(p.Bytes)) > 1
}

// rotates reports whether a resident should give its place to a waiter, so that all sessions make progress in
// round-robin fashion. Call it only while there are waiters.
//
// For example, 10 sessions are admitted and 20 are queued. Each resident then stays for half of rotateAfter, which
// admits all 20 within rotateAfter. A stay lasts at least the refill time, because otherwise the engines would do
// nothing but prefill. A larger session stays proportionally longer, because readmitting it costs more. A session never
// rotates while it has lag from its last wait (see session.Place.Lag).
func (t *Turn) rotates(f *Fleet) bool {
	p, s := &t.place, &f.state
	if t.deadline == 0 || p.Lag > 0 || s.LongestWait < rotateAfter || s.LongestWaitClass > p.Owner.Class {
		return false
	}
	usual := max(s.Waiters.Bytes/int64(s.Waiters.Sessions), 1)
	admittedShare := min(float64(s.Residents.Bytes)/float64(s.Waiters.Bytes+1), 1)
	stay := max(admittedShare*float64(rotateAfter), float64(f.Refill())) * max(float64(p.Bytes)/float64(usual), 1)
	return float64(f.Now-p.Since) >= stay
}
