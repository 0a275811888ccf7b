package match

import (
	"cmp"
	"time"

	"kvca/router/eligible"
	"kvca/router/query"
	"kvca/router/tables"
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/session"
)

// Session is what the session table knows of one request: where its conversation was served last, and what else has used a backend.
//
// The table still knows a conversation's backend when the block map has forgotten its blocks. An agent returns after a long pause
// with 50,000 bytes of CBR. Its last turn had 48,000 and went to the third eligible backend, but the block map has only the system
// prompt left. Known and PastTTL are then true, Backend is 2, and Expired is 48,000.
type Session struct {
	tables *tables.Tables
	req    *query.Query
	set    *eligible.Set

	// Known says that the session has a last turn on an eligible backend.
	Known bool
	// Starts says that the request is the first turn of a session without a known parent.
	Starts bool
	// Backend is the index among the eligible of that backend, or else of the parent's;
	// -1 for neither.
	Backend int
	// Expired is how many leading bytes that backend may still hold although the block
	// map has forgotten them.
	Expired int64
	// LastBytes is the length of the last turn's prompt, if that is known.
	LastBytes int64
	// Idle is the time since the last turn, and PastTTL says that the block map has dropped that turn for its age, and not as evicted.
	Idle    time.Duration
	PastTTL bool
}

// find looks up where the request's session, or its parent, was served last.
func (s *Session) find(req *query.Query, set *eligible.Set, h holdings) {
	*s = Session{tables: s.tables, req: req, set: set, Backend: -1}
	if !req.InSession() {
		s.Starts = req.Session.Key != 0 && req.Phase == cbr.Bootstrap
		s.findDropped(h)
		return
	}
	last, i := s.lastTurn(req.Session.Key)
	if i < 0 {
		_, s.Backend = s.lastTurn(req.Session.Parent)
		s.Starts = s.Backend < 0 && (opensConversation(req, h.mark) || req.Session.Agent && h.longest == 0)
		return
	}
	s.Known = true
	s.Backend = i
	s.LastBytes = last.Bytes
	s.Idle = req.Now - last.At
	// Agents ask for a title before their first turn, under the same name.
	s.Starts = opensConversation(req, h.mark) && req.Bytes >= query.MinSessionBytes && last.Bytes < query.MinSessionBytes
	// The KV index knows better. So does the block map within the TTL, unless the size of the
	// cache is an estimate.
	isForgotten := h.held[i] < min(last.Bytes, req.Bytes)/2
	s.PastTTL = s.Idle >= s.tables.Locations.TTL() || isForgotten && s.mayHaveMadeRoom(last)
	evicted := isForgotten && s.mayKeepEvicted(i)
	expired := (s.PastTTL || evicted || req.Session.Opaque) && !h.isIndexed(&set.Facts[i])
	if bytes := min(last.Bytes, req.Bytes); expired && req.Phase == cbr.FollowUp && bytes > h.longest {
		s.Expired = bytes
	}
}

// mayKeepEvicted reports whether the eligible backend i may hold what its mirror has evicted.
func (s *Session) mayKeepEvicted(i int) bool {
	b := s.set.Backends[i]
	return b.LearnsSize() && (b.HasTiers() || s.req.Estimates.OutgrowsMirrors())
}

// findDropped stands in for the session table where a conversation is too short for it: the block map recalls who had its evicted blocks.
func (s *Session) findDropped(h holdings) {
	req := s.req
	if req.Phase != cbr.FollowUp || h.longest > h.shared || req.SkipsCache || req.LoadOnly || !req.Estimates.OutgrowsMirrors() {
		return
	}
	size := s.tables.BlockSize
	last := s.tables.Locations.Recall(req.Chain, int(h.longest)/size, 0).Deepest[blockmap.Evicted]
	if i := s.set.IndexOf(last.Backend); last.Blocks > 0 && i >= 0 && s.mayKeepEvicted(i) && !h.isIndexed(&s.set.Facts[i]) {
		s.Backend = i
		s.Expired = int64(last.Blocks * size)
	}
}

// mayHaveMadeRoom reports whether a full block map explains that a session's last turn is missing, while its backend's mirror does not.
func (s *Session) mayHaveMadeRoom(last session.Turn) bool {
	_, mirrorIsFull := s.tables.Locations.Age(last.Backend, s.req.Now)
	return s.Idle >= blockmap.RecentIdle && !mirrorIsFull
}

// Continues reports whether the request is a later turn of a session whose backend is eligible.
func (s *Session) Continues() bool {
	return s.Known && !s.Starts && s.req.Phase == cbr.FollowUp
}

// maxOpeningMessages is how many messages an agent's first request has at most. Some open
// with a made-up greeting or examples, and so look like a follow-up.
const maxOpeningMessages = 5

// opensConversation reports whether an agent's request continues no earlier one.
func opensConversation(req *query.Query, mark *Mark) bool {
	n := len(req.Marks)
	return req.Session.Agent && (req.Phase == cbr.Bootstrap || n > 0 && n <= maxOpeningMessages && mark.Bytes == 0)
}

// lastTurn returns a session's last turn and its backend's index among the eligible: -1
// if there is none, or the backend has lost its cache since.
func (s *Session) lastTurn(key session.Key) (session.Turn, int) {
	last, ok := s.tables.Sessions.Last(key, s.req.Now)
	if !ok || last.Generation != s.tables.Locations.Generation(last.Backend) {
		return last, -1
	}
	return last, s.set.IndexOf(last.Backend)
}

// Outcome is Decision.Session for the eligible backend i.
func (s *Session) Outcome(i int) string {
	switch {
	case !s.req.InSession():
		return ""
	case s.Backend < 0, s.Starts:
		return "new"
	case s.Backend != i:
		return "moved"
	case s.Known:
		return "kept"
	}
	return "parent"
}

// OthersSince counts the other conversations that used the eligible backend i from a time on.
func (s *Session) OthersSince(i int, at time.Duration) int {
	number := s.set.Facts[i].Number
	return s.tables.Sessions.CountSince(session.Turn{Key: s.req.SlotKey(), Backend: number, Generation: s.tables.Locations.Generation(number), At: at})
}

// defaultMaxAdapters is how many adapters an engine keeps if it does not say: SGLang's default.
const defaultMaxAdapters = 8

// AdapterMemory looks the request's adapter up on the eligible backend i. tracked is false if the
// request loads no adapter there. Caches of slots list their loaded models themselves.
func (s *Session) AdapterMemory(i int) (memory session.AdapterMemory, tracked bool) {
	if s.req.Adapter == 0 || s.req.Work == query.WorkNone || s.set.Facts[i].Slotted {
		return memory, false
	}
	b := s.set.Backends[i]
	use := session.Turn{Key: s.req.Adapter, Backend: b.Number, Generation: s.tables.Locations.Generation(b.Number)}
	return s.tables.Sessions.AdapterMemory(use, cmp.Or(b.Described().MaxAdapters, defaultMaxAdapters)), true
}
