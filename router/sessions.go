package router

import (
	"cmp"
	"time"

	"kvca/router/fleet"
	"kvca/router/holding"
	"kvca/router/place"
	"kvca/router/query"
	"kvca/state/session"
)

// UnnamedSessionKey names a session by its conversation and by the chain up to the end of its first message,
// at openingBytes of CBR. It is 0 without a conversation, and for a prompt below MinSessionBytes.
func UnnamedSessionKey(conversation session.Key, chain []uint64, openingBytes, blockSize int) session.Key {
	blocks := max(query.MinSessionBytes/blockSize, 1)
	if len(chain) < blocks || conversation == 0 {
		return 0
	}
	blocks = min(max(blocks, openingBytes/blockSize), len(chain))
	return conversation ^ session.Key(chain[blocks-1])
}

// Applicant says who asks for a place, and where.
type Applicant struct {
	// Pool names the backends, alike for all models that have the same, such as a model and its adapters. A session whose
	// pool gets another name keeps its place.
	Pool  string
	Owner session.Owner
	// Auto says that the session wait is AutoSessionWait. Call SkipPlace first.
	Auto bool
}

const (
	// AutoSessionWait is the session wait that holds turns only while the sessions outgrow the caches, and only those of agents whose
	// clients will wait. See package place.
	AutoSessionWait time.Duration = -1
)

// MayHoldTurns reports whether any node may have queued requests of a model under AutoSessionWait.
func (r *Router) MayHoldTurns(model string) bool { return r.places.Auto(model).Records() }

// placingPolicy is the only policy that sends a session to a cache with room for it.
const placingPolicy = "cost"

// Turns returns what AutoSessionWait does for a model.
func (r *Router) Turns(model string) place.Turns {
	if r.PolicyOf(model) != placingPolicy {
		return place.Turns{}
	}
	return r.places.Auto(model).Turns()
}

// SkipPlace reports whether a request need not call AskPlace under AutoSessionWait, since its model's sessions are far from filling the
// caches of members. That is cheap enough for each request. For an agent's it may set Request.Place, which must then be closed.
func (r *Router) SkipPlace(req *query.Request, members []*fleet.Backend, owner func() session.Owner) bool {
	if !req.Session.Agent && !r.places.Auto(req.Model).Records() || !takesRoom(req) || r.PolicyOf(req.Model) != placingPolicy {
		return true
	}
	if req.Session.Agent {
		turn := r.turnOf(req, owner())
		turn.Unheld = !req.IsHoldable()
		req.Place = r.places.Defer(req.Model, members, &turn)
	}
	return req.Place != nil
}

// AskPlace decides whether a request may run on members, the backends of its model. It returns nil for
// a request that takes no room worth counting. Otherwise set Request.Place to the result, wait and call
// Enter if it Waits, and Close it in any case.
func (r *Router) AskPlace(req *query.Request, members []*fleet.Backend, a Applicant) *place.Place {
	if !takesRoom(req) {
		return nil
	}
	turn := r.turnOf(req, a.Owner)
	turn.ID = r.tables.Rand()
	if !a.Auto {
		return r.places.Ask(a.Pool, members, &turn)
	}
	turn.Unheld = !req.IsHoldable()
	if req.FirstTokenTimeout > 0 {
		turn.Deadline = r.tables.Now() - req.Waited + place.UsableTime(req.FirstTokenTimeout)
	}
	return r.places.AskAuto(a.Pool, req.Model, members, &turn)
}

func takesRoom(req *query.Request) bool {
	return req.Work == query.WorkAnswer && !req.SkipsCache && !req.PartialPrompt && len(req.Chain) > 0
}

func (r *Router) turnOf(req *query.Request, owner session.Owner) holding.Request {
	return holding.Request{
		Conversation: cmp.Or(req.Conversation, req.Session.Key, owner.Tenant), // a prompt without messages has none
		Session:      req.Session.Key, Parent: req.Session.Parent, Agent: req.Session.Agent,
		Owner: owner, Chain: req.Chain, BlockSize: r.tables.BlockSize, Bytes: req.Bytes,
	}
}

// FinishSession frees the place of a session on all nodes, and reports whether it had one.
func (r *Router) FinishSession(key session.Key) bool {
	r.endSession(key)
	p, ok := r.tables.Places.Resident(key, r.tables.Now())
	if ok {
		p.Stage = session.Ended
		p.At = r.tables.Now()
		r.tables.Places.Record(p)
	}
	return ok
}

// endSession takes a session out of the residents of its backends, on all nodes.
func (r *Router) endSession(key session.Key) {
	now := r.tables.Now()
	for _, key := range []session.Key{key, query.PrefillKey(key)} {
		if last, known := r.tables.Sessions.Last(key, now); known {
			last.Bytes = 0
			last.At = now
			r.tables.Sessions.Record(last)
		}
	}
}

// PutNote puts a hash among the sessions, where all nodes find it until it has not been put for session.MaxIdle or gives way to
// newer sessions. It counts as no load. Peers take it only if they know the backend b. Such a note may say, for example, that a
// background response has been counted.
func (r *Router) PutNote(hash uint64, b *fleet.Backend) {
	r.tables.PutNote(session.NoteKey(hash), b.Number)
}

// FindNote reports whether any node has put that note, and how long ago that last happened.
func (r *Router) FindNote(hash uint64) (age time.Duration, found bool) {
	return r.tables.NoteAge(session.NoteKey(hash))
}

// PlaceCounts returns the sums of a pool. They are 0 unless AskPlace is called.
func (r *Router) PlaceCounts(pool string) place.PlaceCounts { return r.places.PlaceCounts(pool) }

// HasPlace reports whether one of members, the backends of a pool, has room for a waiting session of so
// many bytes of CBR.
func (r *Router) HasPlace(pool string, members []*fleet.Backend, bytes int64) bool {
	return r.places.HasPlace(pool, members, bytes)
}

// SplitsAll reports whether prefill engines compute all prompts of members, so that their caches have the sessions' places.
func (r *Router) SplitsAll(members []*fleet.Backend) bool { return r.fleet.SplitsAll(members) }

// CanHold reports whether a pool's sessions wait when its caches are full. They don't while the size of a cache is
// unknown, or holding them would not pay.
func (r *Router) CanHold(pool string, members []*fleet.Backend) bool {
	return r.places.CanHold(pool, members)
}

// WaitersPrefill returns the time in which members, the backends of a pool, compute the prompts of all its waiting
// sessions once. If turns wait for less than that, the fleet does nothing else.
func (r *Router) WaitersPrefill(pool string, members []*fleet.Backend) time.Duration {
	return r.places.WaitersPrefill(pool, members)
}
