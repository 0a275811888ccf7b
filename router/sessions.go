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

// UnnamedSessionKey returns a key for a session whose client sent no session ID. It combines the conversation's key
// with the chain's hash at the end of the first message, which is at openingBytes. It returns 0 if there is no
// conversation, or if the prompt is shorter than query.MinSessionBytes.
func UnnamedSessionKey(conversation session.Key, chain []uint64, openingBytes, blockSize int) session.Key {
	blocks := max(query.MinSessionBytes/blockSize, 1)
	if len(chain) < blocks || conversation == 0 {
		return 0
	}
	blocks = min(max(blocks, openingBytes/blockSize), len(chain))
	return conversation ^ session.Key(chain[blocks-1])
}

// Applicant describes the tenant that asks for a place, and the pool in which it asks.
type Applicant struct {
	// Pool identifies the set of backends. Models with the same backends, such as a model and its LoRA adapters, have
	// the same pool. A session keeps its place if its pool is renamed.
	Pool  string
	Owner session.Owner
	// Auto is true if --session-wait is AutoSessionWait. In that mode, call SkipPlace before AskPlace.
	Auto bool
}

const (
	// AutoSessionWait stands for --session-wait auto. It queues requests only while the sessions outgrow the caches,
	// and only the requests of agents whose clients will wait. See package place.
	AutoSessionWait time.Duration = -1
)

// MayHoldTurns reports whether any node may have queued requests of a model under AutoSessionWait.
func (r *Router) MayHoldTurns(model string) bool { return r.places.Auto(model).Records() }

// placingPolicy is the only policy that routes a session to a cache with space for it.
const placingPolicy = "cost"

// Turns returns the status of AutoSessionWait for a model.
func (r *Router) Turns(model string) place.Turns {
	if r.PolicyOf(model) != placingPolicy {
		return place.Turns{}
	}
	return r.places.Auto(model).Turns()
}

// SkipPlace reports whether a request can skip AskPlace under AutoSessionWait, for example because the model's sessions
// are far from filling the caches of members. It is cheap enough to call for every request. For an agent's request it
// may set req.Place, which the caller must then close.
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

// AskPlace decides whether a request may run now on members, the backends of its model. It returns nil if the request
// needs no place. Otherwise the caller stores the result in req.Place and must close it in every case. If the place
// Waits, the caller queues the request and then calls Enter.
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
		Conversation: cmp.Or(req.Conversation, req.Session.Key, owner.Tenant), // a prompt without messages has no conversation
		Session:      req.Session.Key, Parent: req.Session.Parent, Agent: req.Session.Agent,
		Owner: owner, Chain: req.Chain, BlockSize: r.tables.BlockSize, Bytes: req.Bytes,
	}
}

// FinishSession frees a session's place on all nodes, and reports whether the session had one.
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

// endSession stops counting a session toward the load of its backends, on all nodes.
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

// PutNote sets a flag that all nodes can read with FindNote, for example to mark a background response as already
// counted. The note is stored in the session table but adds no load. It lasts for session.MaxIdle after the last
// PutNote, unless newer sessions evict it. Peers accept the note only if they know the backend b.
func (r *Router) PutNote(hash uint64, b *fleet.Backend) {
	r.tables.PutNote(session.NoteKey(hash), b.Number)
}

// FindNote reports whether any node has set the note, and how long ago it was last set.
func (r *Router) FindNote(hash uint64) (age time.Duration, found bool) {
	return r.tables.NoteAge(session.NoteKey(hash))
}

// PlaceCounts returns the numbers of admitted and queued sessions in a pool. They stay 0 unless AskPlace is used.
func (r *Router) PlaceCounts(pool string) place.PlaceCounts { return r.places.PlaceCounts(pool) }

// HasPlace reports whether one of members, the backends of a pool, has space for a queued session that needs the given
// number of bytes.
func (r *Router) HasPlace(pool string, members []*fleet.Backend, bytes int64) bool {
	return r.places.HasPlace(pool, members, bytes)
}

// SplitsAll reports whether all requests to members use disaggregated prefill. The sessions' places are then in the
// caches of the prefill engines.
func (r *Router) SplitsAll(members []*fleet.Backend) bool { return r.fleet.SplitsAll(members) }

// CanHold reports whether a pool's sessions are queued when its caches are full. They are not queued while the size of
// a cache is unknown, or if queueing would have no benefit.
func (r *Router) CanHold(pool string, members []*fleet.Backend) bool {
	return r.places.CanHold(pool, members)
}

// WaitersPrefill returns the time that members, the backends of a pool, need to prefill the prompts of all queued
// sessions once. If turns are queued for less than this time, the engines do nothing but prefill.
func (r *Router) WaitersPrefill(pool string, members []*fleet.Backend) time.Duration {
	return r.places.WaitersPrefill(pool, members)
}
