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

// Session is the session table's information about one request: where its conversation was last served, and which other
// conversations and adapters have used a backend.
//
// The table remembers a conversation's backend for longer than the block map remembers its blocks. For example, an
// agent returns from a long pause with 50,000 bytes of CBR. Its last turn had 48,000 bytes and went to the third
// eligible backend, but the block map has only the system prompt left. Known and PastTTL are then true, Backend is 2,
// and Expired is 48,000.
type Session struct {
	tables *tables.Tables
	req    *query.Query
	set    *eligible.Set

	// Known is true if the session's last turn ran on an eligible backend.
	Known bool
	// Starts is true if the request is the first turn of a session that has no known parent.
	Starts bool
	// Backend is the index of the eligible backend that served the session's last turn, or else its parent's last turn.
	// It is -1 if there is no such backend. For a conversation that is not in the table, findDropped may set it.
	Backend int
	// Expired is the length of the prefix that Backend may still have cached although the block map has dropped it.
	Expired int64
	// LastBytes is the length of the last turn's prompt, or 0 if it is unknown.
	LastBytes int64
	// Idle is the time since the last turn. PastTTL is true if the block map has dropped that turn because of its TTL
	// or its own memory limit, and not because the backend's mirror evicted it.
	Idle    time.Duration
	PastTTL bool
}

// find looks up where the request's session, or its parent, was last served.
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
	// Before their first real turn, agents send a short request for a title under the same session ID.
	s.Starts = opensConversation(req, h.mark) && req.Bytes >= query.MinSessionBytes && last.Bytes < query.MinSessionBytes
	// The session table is only a fallback. The KV index takes precedence, and so does the block map within its TTL,
	// unless the size of the cache is an estimate or the gateway cannot read the prompt.
	isForgotten := h.held[i] < min(last.Bytes, req.Bytes)/2
	s.PastTTL = s.Idle >= s.tables.Locations.TTL() || isForgotten && s.mayHaveMadeRoom(last)
	evicted := isForgotten && s.mayKeepEvicted(i)
	expired := (s.PastTTL || evicted || req.Session.Opaque) && !h.isIndexed(&set.Facts[i])
	if bytes := min(last.Bytes, req.Bytes); expired && req.Phase == cbr.FollowUp && bytes > h.longest {
		s.Expired = bytes
	}
}

// mayKeepEvicted reports whether the eligible backend i may still have blocks that its mirror has evicted, as with CPU
// offloading.
func (s *Session) mayKeepEvicted(i int) bool {
	b := s.set.Backends[i]
	return b.LearnsSize() && (b.HasTiers() || s.req.Estimates.OutgrowsMirrors())
}

// findDropped replaces the session table for a conversation that is too short to be recorded there. It uses the block
// map's ghosts to find the backend that had the conversation's evicted blocks.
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

// mayHaveMadeRoom reports whether the block map may have dropped the session's last turn to stay within its own memory
// limit. That is plausible if the turn is not recent and the backend's mirror is not full.
func (s *Session) mayHaveMadeRoom(last session.Turn) bool {
	_, mirrorIsFull := s.tables.Locations.Age(last.Backend, s.req.Now)
	return s.Idle >= blockmap.RecentIdle && !mirrorIsFull
}

// Continues reports whether the request is a later turn of a session whose backend is eligible.
func (s *Session) Continues() bool {
	return s.Known && !s.Starts && s.req.Phase == cbr.FollowUp
}

// maxOpeningMessages is the maximum number of messages in an agent's first request. Some agents start with a scripted
// greeting or with few-shot examples, which makes their first request look like a follow-up.
const maxOpeningMessages = 5

// opensConversation reports whether the request is from an agent and continues no earlier request.
func opensConversation(req *query.Query, mark *Mark) bool {
	n := len(req.Marks)
	return req.Session.Agent && (req.Phase == cbr.Bootstrap || n > 0 && n <= maxOpeningMessages && mark.Bytes == 0)
}

// lastTurn returns a session's last turn, and the index of its backend among the eligible backends. The index is -1 if
// there is no such turn, if the backend is not eligible, or if it has lost its cache since.
func (s *Session) lastTurn(key session.Key) (session.Turn, int) {
	last, ok := s.tables.Sessions.Last(key, s.req.Now)
	if !ok || last.Generation != s.tables.Locations.Generation(last.Backend) {
		return last, -1
	}
	return last, s.set.IndexOf(last.Backend)
}

// Outcome returns the value of Decision.Session if the request is routed to the eligible backend i.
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

// OthersSince returns the number of other conversations that have used the eligible backend i since the time at.
func (s *Session) OthersSince(i int, at time.Duration) int {
	number := s.set.Facts[i].Number
	return s.tables.Sessions.CountSince(session.Turn{Key: s.req.SlotKey(), Backend: number, Generation: s.tables.Locations.Generation(number), At: at})
}

// defaultMaxAdapters is the assumed number of LoRA adapters that an engine keeps in memory if it does not report its
// limit. The value is SGLang's default.
const defaultMaxAdapters = 8

// AdapterMemory returns the state of the request's LoRA adapter on the eligible backend i. tracked is false if the
// request needs no adapter, or if the backend is slotted, because such engines report their loaded models themselves.
func (s *Session) AdapterMemory(i int) (memory session.AdapterMemory, tracked bool) {
	if s.req.Adapter == 0 || s.req.Work == query.WorkNone || s.set.Facts[i].Slotted {
		return memory, false
	}
	b := s.set.Backends[i]
	use := session.Turn{Key: s.req.Adapter, Backend: b.Number, Generation: s.tables.Locations.Generation(b.Number)}
	return s.tables.Sessions.AdapterMemory(use, cmp.Or(b.Described().MaxAdapters, defaultMaxAdapters)), true
}
