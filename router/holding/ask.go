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
	// rotationLead is about how long a resident takes to come back for its next turn, and so to give its place up. A longer lead
	// would take the places of sessions that are about to end.
	rotationLead = 20 * time.Second
	// missedFill is the fill above which a cache is overfull for a resident that has missed. Engines that compute prompts again need
	// more memory, hybrid ones above all, so a cache goes on thrashing at a fill at which it has worked.
	missedFill = 0.75
	// questionShare is how much of the caches single questions may take ahead of the waiters.
	questionShare = 0.25
	// A miss in a cache that is fuller than evidenceUpToFill is due to turns that ran without room.
	evidenceUpToFill = 1.1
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
	// Passes says that no turns are taken yet, so the place is only recorded.
	Passes bool
	// RotateWithin is the time within which residents make room for a waiter, 0 for none.
	RotateWithin time.Duration
	Owner        session.Owner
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
	t := &Turn{table: f.Table, cacheBytes: f.meanBytes}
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
	if req.Passes {
		t.ExpectNoHit()
	}
	if req.Unheld || req.Passes || t.mayRun(f, isLate, req.RotateWithin) {
		p.Stage = session.Running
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
	// A fill above 1 means that the residents take more than their share of the cache.
	fill := home.fill(home.usage.Usage)
	if last.IsQuestion() && fill > 1 {
		return // a question has not waited, so its session must not displace another
	}
	t.moveTo(home)
	t.home = &Cache{Name: last.Cache, Generation: last.Generation}
	t.hasMissed = last.Evidence == session.Miss
	p.Since = last.Since
	if fill <= evidenceUpToFill {
		t.expectedBytes = int64(last.Probe.Index * blockSize)
	}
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
func (t *Turn) mayRun(f *Fleet, isLate bool, rotateWithin time.Duration) bool {
	p := &t.place
	othersWait := f.state.Waiters.Sessions > 0
	switch {
	case !f.Pays(), t.neededNoRoom, !f.canEverHold(p.PromptBytes):
		return true
	case t.home != nil:
		return !t.yields(f, rotateWithin)
	case isLate:
		return !f.Table.OwesPlace(p)
	case p.IsQuestion():
		withinShare := float64(f.state.Questions.Bytes) < questionShare*f.meanBytes*float64(len(f.Caches))
		return !othersWait || withinShare && !f.Table.OwesPlace(p)
	}
	return !othersWait && f.hasRoom(p.Bytes)
}

// yields reports whether a resident has to give up its place. While others wait, it does so at the end of its stay, which comes early if
// its tenant has more than its share (OwesPlace) or the places rotate. It also does if its cache is overfull, and it does not fit beside the
// residents that keep their places in preference to it.
func (t *Turn) yields(f *Fleet, rotateWithin time.Duration) bool {
	p := &t.place
	if f.state.Waiters.Sessions > 0 && (p.Stay > maxStay || p.Stay > minStay && (f.Table.OwesPlace(p) || t.rotates(f, rotateWithin))) {
		p.Stay = 1
		return true
	}
	home := f.find(p.Cache)
	most := 1.0
	if t.hasMissed {
		most = home.mostFill(missedFill)
	}
	if home.fill(home.usage.With(p.Bytes)) <= most {
		return false
	}
	ahead := f.Table.UsageAhead(p, f.Now)
	return ahead.Sessions > 0 && home.fill(ahead.With(p.Bytes)) > most
}

// rotates reports whether a resident makes room, so that the waiters have places within a time. Call it only while some wait.
//
// Say 30 agents of a burst wait, and their holds end together after four minutes. They would then evict all residents and each other. The
// residents begin to leave 20 s earlier instead: one after the other, in the order of Table.UsageAhead.
func (t *Turn) rotates(f *Fleet, within time.Duration) bool {
	p, s := &t.place, &f.state
	if within == 0 || s.LongestWait <= within-rotationLead || s.LongestWaitClass > p.Owner.Class {
		return false
	}
	home := f.find(p.Cache)
	isFull := home.excess(home.usage.Usage, s.Waiters.Bytes/int64(s.Waiters.Sessions)) > 0
	return isFull && f.Table.UsageAhead(p, f.Now).Sessions >= home.usage.Sessions-1
}
