package holding

import (
	"time"

	"kvca/state/session"
)

const (
	// A session has minStay turns before it yields to another tenant, and maxStay before it yields to any
	// waiter. Each change costs a whole prefill, and delays the sessions that end a batch: by 4 % at a
	// maxStay of 256.
	minStay = 4
	maxStay = 512
	// A short pause shows a session, even if no place was kept for it. The refill time has room for
	// shortPausesPerRefill of them, and no person reads an answer within maxShortPause.
	shortPausesPerRefill = 8
	maxShortPause        = 5 * time.Second
	// Under --session-wait auto, residents start to rotate once a request has been queued for rotateAfter.
	rotateAfter = 220 * time.Second
	// questionShare is how much of the caches single questions may take ahead of the waiters.
	questionShare = 0.25
)

// Request is a turn that asks for a place.
type Request struct {
	// ID is random. It names the place if the turn continues none.
	ID uint64
	// Conversation and Session are as in session.Place. Parent is the session that started a sub-agent, or 0.
	Conversation, Session, Parent session.Key
	// Agent says that more turns are expected: the client has named the session, or offers tools.
	Agent bool
	// Unheld is as in session.Place.
	Unheld bool
	// Deadline is when its first token is due, or 0. Schedule is the latest plan of the queue.
	Deadline time.Duration
	Schedule Schedule
	Owner    session.Owner
	// Chain is not empty, and its blocks have BlockSize bytes. Bytes is the prompt's length in bytes of CBR.
	Chain     []uint64
	BlockSize int
	Bytes     int64
}

// Ask records a turn as running or waiting. It returns nil for a prompt that takes no room worth counting.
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

// Unasked is an agent's turn that runs without having asked for a place. It has no Chain, which may be reused before the turn ends.
type Unasked struct {
	Request
	landmarks session.Landmarks
	probe     session.Probe
}

// NewUnasked keeps of req what Adopt needs.
func NewUnasked(req *Request) Unasked {
	u := Unasked{*req, session.LandmarksOf(req.Chain, req.BlockSize), session.ProbeOf(req.Chain)}
	u.Chain = nil
	return u
}

// Adopt records such a turn as the first of its session, in the roomiest cache of f. Its result is as for Ask.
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

// ownProbe returns a probe behind the shared blocks of a chain, so that it finds no other session's place.
func ownProbe(chain []uint64, sharedBlocks int) session.Probe {
	from := min(sharedBlocks, len(chain)-1)
	probe := session.ProbeOf(chain[from:])
	probe.Index += from
	return probe
}

// continueFrom takes over what the session's last turn has left.
func (t *Turn) continueFrom(f *Fleet, last *session.Place, blockSize int) {
	p := &t.place
	p.Turn = last.Turn + 1
	p.Lag = last.Lag
	if last.Model == p.Model {
		p.ID = last.ID
	} else { // a place never changes its pool, so a new one succeeds it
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
		return // a question has not waited, so its session must not displace another
	}
	t.moveTo(home)
	t.home = &Cache{Name: last.Cache, Generation: last.Generation}
	t.hadRoom = home.usage.Bytes <= int64(tightFill*float64(home.Size.Bytes)) || home.usage.Sessions <= home.Size.Sessions
	t.isCached = last.Stage == session.Running || f.Holds(last.Backend, last.Probe.Hash)
	p.Since = last.Since
	t.expectedBytes = int64(last.Probe.Index * blockSize)
}

// firstStay is the Stay of an agent's prompt that continues no other. A sub-agent, and an agent that has compacted
// its history, go on with the stay of their session. Any other is a question if its tenant's like do not come back.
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

// mayRun reports whether the turn may begin at once. isLate says that it is back from a pause that did not pay.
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

// yields reports whether a resident has to give up its place, and wait like a newcomer.
//
// The engine decides which prompts it evicts, so a resident runs for as long as it would hit the cache. It would miss if its prompt is gone,
// or if it has to wait in the engine while the running requests overwrite it. Computing the prompt again would then evict the next session,
// and so on. Queueing the request ends that chain at its first link.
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

// rotates reports whether a resident makes room for a waiter, so that each session gets its share of the responses. Call it only while
// requests are queued.
//
// Say 10 sessions are admitted, and 20 are queued. Each then stays for half of rotateAfter, which brings all 20 in within rotateAfter. A
// stay lasts at least the refill time, or the engines would only compute prompts. A session that is larger than usual stays longer, since its
// return costs more. It stays in any case until its responses have made up for its last wait.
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
