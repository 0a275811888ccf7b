package holding

import (
	"time"

	"kvca/state/session"
)

// This file decides whether a turn runs at once, or waits for a place: room for its prompt in a cache. A resident is a session that has a
// place, its home is that cache, and it yields when it gives the place up. A question is a single request that is not expected to go on. A
// stay is the turns in a row for which a session has claimed its place, so a Stay of 0 marks a question. The refill time is how long an
// engine takes to compute as much as its cache holds. Keeping a place pays if the pause is short against that time. CBR is the canonical
// byte representation of a prompt.
//
// The Fleet is one model's caches at this moment, and its Table has the places. Fleet.Pays says that keeping places pays for this model. A
// chain is the hashes of a prompt's blocks. A probe is one of those blocks: a later prompt that has it continues the session. A paused
// session keeps its place for the time Keep.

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
	Owner  session.Owner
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
	*p = session.Place{
		ID: req.ID, Model: f.Model, Conversation: req.Conversation, Session: req.Session, Owner: req.Owner, Unheld: req.Unheld,
		Landmarks: session.LandmarksOf(req.Chain, req.BlockSize), PromptBytes: req.Bytes, At: f.Now, Since: f.Now,
	}
	isLate := false
	if last, known := f.Table.Previous(req.Conversation, req.Chain, req.Bytes); known {
		isLate = last.Stage == session.Paused && f.Now-last.At > max(last.Keep, shortPause(f.refill()))
		t.continueFrom(f, &last, req.BlockSize)
	} else if req.Agent {
		p.Opens = true
		p.Stay = f.firstStay(req)
	}
	if isLate && !req.Agent {
		p.Stay = 0
	}
	t.pays = f.Pays() && (!p.IsQuestion() || f.hasSessions())
	shared := f.Table.SharedBytes(p, nil, f.Now)
	p.Bytes = max(req.Bytes-shared, 0)
	t.neededNoRoom = isShort(p.Bytes, f.meanBytes)
	p.Probe = ownProbe(req.Chain, int(shared)/req.BlockSize)
	if t.home == nil {
		t.moveTo(t.roomiest(f))
	}
	if req.Unheld || t.mayRun(f, isLate) {
		p.Stage = session.Running
	}
	f.Table.Record(*p)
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
	if j, ok := f.Table.(Judge); ok && !j.OpeningsGoOn(f.Model, req.Owner.Tenant, f.refill()) {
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

// yields reports whether a resident has to give up its place. While others wait, it does so at the end of its stay, which comes early if
// its tenant has more than its share (OwesPlace). It also does if its cache is overfull, and it does not fit beside the residents that keep
// their places in preference to it.
func (t *Turn) yields(f *Fleet) bool {
	p := &t.place
	if f.state.Waiters.Sessions > 0 && (p.Stay > maxStay || p.Stay > minStay && f.Table.OwesPlace(p)) {
		p.Stay = 1
		return true
	}
	home := f.find(p.Cache)
	if home.fill(home.usage.With(p.Bytes)) <= 1 {
		return false
	}
	ahead := f.Table.UsageAhead(p, f.Now)
	return ahead.Sessions > 0 && home.fill(ahead.With(p.Bytes)) > 1
}
