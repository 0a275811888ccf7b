package router

import (
	"time"

	"kvca/state/cbr"
	"kvca/state/session"
)

// Session says which session a request belongs to. The zero value is none.
type Session struct {
	// Key names the session, or the subagent within one.
	Key session.Key
	// Parent names the session that started this subagent, 0 for none.
	Parent session.Key
	// Agent says that more turns are expected: the client named the session or offers
	// tools. Other conversations count as sessions from their second turn on.
	Agent bool
}

// ofPrefillLeg returns the session as prefill engines have it. They keep its prompt too, so it lives on one of them
// as it does on a decode engine.
func (s Session) ofPrefillLeg() Session {
	return Session{Key: prefillKey(s.Key), Parent: prefillKey(s.Parent), Agent: s.Agent}
}

// prefillKey is the key of a session on prefill engines, and 0 for none.
func prefillKey(key session.Key) session.Key {
	if key == 0 {
		return 0
	}
	return key ^ prefillSalt
}

var prefillSalt = session.NameKey("prefill")

// endSession takes a session out of the residents of its backends, on all nodes.
func (r *Router) endSession(key session.Key) {
	now := r.now()
	for _, key := range []session.Key{key, prefillKey(key)} {
		if last, known := r.cfg.Sessions.Last(key, now); known {
			last.Bytes = 0
			last.At = now
			r.cfg.Sessions.Record(last)
		}
	}
}

// MinSessionBytes is the least CBR of a conversation that gets a Session although its
// client names none. Shorter prompts are cheap to compute anywhere.
const MinSessionBytes = session.FullBytes

// UnnamedSessionKey names a session by its conversation and by the chain up to the end of its first message,
// at openingBytes of CBR. It is 0 without a conversation, and for a prompt below MinSessionBytes.
func UnnamedSessionKey(conversation session.Key, chain []uint64, openingBytes, blockSize int) session.Key {
	blocks := max(MinSessionBytes/blockSize, 1)
	if len(chain) < blocks || conversation == 0 {
		return 0
	}
	blocks = min(max(blocks, openingBytes/blockSize), len(chain))
	return conversation ^ session.Key(chain[blocks-1])
}

// Sessions remembers the last turn of each session: a session.Table, or one that also
// tells the peers.
type Sessions interface {
	Record(turn session.Turn)
	Last(key session.Key, now time.Duration) (session.Turn, bool)
	Residents(scratch []session.Residents, except session.Key, now time.Duration) []session.Residents
}

// residentCounter is implemented by Sessions that are built on session.Table.
type residentCounter interface {
	ResidentsWithin(scratch []session.Residents, except session.Key, fade, now time.Duration) []session.Residents
}

// sessionHint is what the session table knows of one request.
type sessionHint struct {
	// known says that the session has a last turn on an eligible backend.
	known bool
	// starts says that the request is the first turn of a session without a known parent.
	starts bool
	// backend is the index among the eligible of that backend, or else of the parent's;
	// -1 for neither.
	backend int
	// expired is how many leading bytes that backend may still hold although the block
	// map has forgotten them.
	expired int64
	// lastBytes is the length of the last turn's prompt, if that is known.
	lastBytes int64
	// idle is the time since the last turn, and pastTTL says that no location is that old.
	idle    time.Duration
	pastTTL bool
}

// inSession reports whether the request counts as a turn of a session.
func (q *Request) inSession() bool {
	return q.Session.Key != 0 && !q.SkipsCache && !q.LoadOnly && (q.Session.Agent || q.Phase == cbr.FollowUp)
}

// findSession looks up where the request's session, or its parent, was served last.
func (q *selection) findSession() {
	q.hint = sessionHint{backend: -1}
	q.slotView = slotView{}
	if !q.req.inSession() {
		q.hint.starts = q.req.Session.Key != 0 && q.req.Phase == cbr.Bootstrap
		return
	}
	last, i := q.lastTurn(q.req.Session.Key)
	if i < 0 {
		_, q.hint.backend = q.lastTurn(q.req.Session.Parent)
		q.hint.starts = q.hint.backend < 0 && (q.opensConversation() || q.req.Session.Agent && q.longest == 0)
		return
	}
	q.hint = sessionHint{known: true, backend: i, lastBytes: last.Bytes, idle: q.now - last.At}
	// Agents ask for a title before their first turn, under the same name.
	q.hint.starts = q.opensConversation() && q.req.Bytes >= MinSessionBytes && last.Bytes < MinSessionBytes
	// The KV index knows better. So does the block map within the TTL, unless the size of the
	// cache is an estimate.
	q.hint.pastTTL = q.hint.idle >= q.router.locations.TTL()
	evicted := q.held[i] < min(last.Bytes, q.req.Bytes)/2 && q.eligible[i].hasTiers() && q.eligible[i].learnsSize()
	expired := (q.hint.pastTTL || evicted) && !q.indexed(i)
	if bytes := min(last.Bytes, q.req.Bytes); expired && q.req.Phase == cbr.FollowUp && bytes > q.longest {
		q.hint.expired = bytes
	}
}

// continuesSession reports whether the request is a later turn of a session whose backend is eligible.
func (q *selection) continuesSession() bool {
	return q.hint.known && !q.hint.starts && q.req.Phase == cbr.FollowUp
}

// maxOpeningMessages is how many messages an agent's first request has at most. Some open
// with a made-up greeting or examples, and so look like a follow-up.
const maxOpeningMessages = 5

// opensConversation reports whether an agent's request continues no earlier one.
func (q *selection) opensConversation() bool {
	n := len(q.req.Marks)
	return q.req.Session.Agent && (q.req.Phase == cbr.Bootstrap || n > 0 && n <= maxOpeningMessages && q.mark.bytes == 0)
}

// lastTurn returns a session's last turn and its backend's index among the eligible: -1
// if there is none, or the backend has lost its cache since.
func (q *selection) lastTurn(key session.Key) (session.Turn, int) {
	last, ok := q.router.cfg.Sessions.Last(key, q.now)
	if !ok || last.Generation != q.router.locations.Generation(last.Slot) {
		return last, -1
	}
	return last, q.indexOf(last.Slot)
}

// sessionOutcome is Decision.Session for the eligible backend i.
func (q *selection) sessionOutcome(i int) string {
	switch {
	case !q.req.inSession():
		return ""
	case q.hint.backend < 0, q.hint.starts:
		return "new"
	case q.hint.backend != i:
		return "moved"
	case q.hint.known:
		return "kept"
	}
	return "parent"
}

// openSession books a new session on the ticket's backend before it is answered, so that
// agents that start together see each other.
func (q *selection) openSession(t *Ticket) {
	// A request without history in a known session is a side request, such as for a
	// title. It says nothing of where the conversation is.
	if !q.req.inSession() || !q.hint.starts && q.hint.known && q.req.Phase != cbr.FollowUp {
		return
	}
	switch {
	case q.req.prefillLeg: // the decode leg counts the turn
	case q.continuesSession():
		t.model.AddLaterTurn(q.req.Session.Agent, q.hint.idle)
	default:
		t.model.AddFirstTurn(q.req.Session.Agent)
	}
	if q.req.Phase == cbr.FollowUp || q.req.Bytes >= MinSessionBytes { // a title's answer may come last
		t.session = q.req.Session.Key
	}
	if q.hint.known && !q.hint.starts || !q.req.Session.Agent {
		return
	}
	t.recordTurn(q.req.Session.Key, min(q.req.Bytes, session.FullBytes), q.now)
	if parent := q.req.Session.Parent; parent != 0 {
		if _, known := q.router.cfg.Sessions.Last(parent, q.now); !known {
			t.recordTurn(parent, 0, q.now) // the parent uses another model: siblings meet here
		}
	}
}

func (t *Ticket) recordTurn(key session.Key, bytes int64, now time.Duration) {
	t.router.cfg.Sessions.Record(session.Turn{Key: key, Slot: t.Backend.Slot, Generation: t.generation, Bytes: bytes, At: now})
}
