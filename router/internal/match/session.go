package match

import (
	"cmp"
	"time"

	"kvca/router/internal/fleet"
	"kvca/router/internal/query"
	"kvca/state/cbr"
	"kvca/state/session"
)

// SessionHint is what the session table knows of one request.
type SessionHint struct {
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
	// Idle is the time since the last turn, and PastTTL says that no location is that old.
	Idle    time.Duration
	PastTTL bool
}

// findSession looks up where the request's session, or its parent, was served last.
func (m *Match) findSession() {
	m.Session = SessionHint{Backend: -1}
	m.SlotView = SlotView{}
	if !m.req.InSession() {
		m.Session.Starts = m.req.Session.Key != 0 && m.req.Phase == cbr.Bootstrap
		return
	}
	last, i := m.lastTurn(m.req.Session.Key)
	if i < 0 {
		_, m.Session.Backend = m.lastTurn(m.req.Session.Parent)
		m.Session.Starts = m.Session.Backend < 0 && (m.opensConversation() || m.req.Session.Agent && m.Longest == 0)
		return
	}
	m.Session = SessionHint{Known: true, Backend: i, LastBytes: last.Bytes, Idle: m.req.Now - last.At}
	// Agents ask for a title before their first turn, under the same name.
	m.Session.Starts = m.opensConversation() && m.req.Bytes >= query.MinSessionBytes && last.Bytes < query.MinSessionBytes
	// The KV index knows better. So does the block map within the TTL, unless the size of the
	// cache is an estimate.
	m.Session.PastTTL = m.Session.Idle >= m.tables.Locations.TTL()
	evicted := m.Held[i] < min(last.Bytes, m.req.Bytes)/2 && fleet.HasTiers(m.set.Backends[i]) && fleet.LearnsSize(m.set.Backends[i])
	expired := (m.Session.PastTTL || evicted || m.req.Session.Opaque) && !m.Indexed(i)
	if bytes := min(last.Bytes, m.req.Bytes); expired && m.req.Phase == cbr.FollowUp && bytes > m.Longest {
		m.Session.Expired = bytes
	}
}

// ContinuesSession reports whether the request is a later turn of a session whose backend is eligible.
func (m *Match) ContinuesSession() bool {
	return m.Session.Known && !m.Session.Starts && m.req.Phase == cbr.FollowUp
}

// maxOpeningMessages is how many messages an agent's first request has at most. Some open
// with a made-up greeting or examples, and so look like a follow-up.
const maxOpeningMessages = 5

// opensConversation reports whether an agent's request continues no earlier one.
func (m *Match) opensConversation() bool {
	n := len(m.req.Marks)
	return m.req.Session.Agent && (m.req.Phase == cbr.Bootstrap || n > 0 && n <= maxOpeningMessages && m.Mark.Bytes == 0)
}

// lastTurn returns a session's last turn and its backend's index among the eligible: -1
// if there is none, or the backend has lost its cache since.
func (m *Match) lastTurn(key session.Key) (session.Turn, int) {
	last, ok := m.tables.Sessions.Last(key, m.req.Now)
	if !ok || last.Generation != m.tables.Locations.Generation(last.Slot) {
		return last, -1
	}
	return last, m.set.IndexOf(last.Slot)
}

// SessionOutcome is Decision.Session for the eligible backend i.
func (m *Match) SessionOutcome(i int) string {
	switch {
	case !m.req.InSession():
		return ""
	case m.Session.Backend < 0, m.Session.Starts:
		return "new"
	case m.Session.Backend != i:
		return "moved"
	case m.Session.Known:
		return "kept"
	}
	return "parent"
}

// adapterTracker is implemented by Sessions that keep the uses of adapters, as session.Table does.
type adapterTracker interface {
	AdapterMemory(use session.Turn, places int) session.AdapterMemory
}

// defaultMaxAdapters is how many adapters an engine keeps if it does not say: SGLang's default.
const defaultMaxAdapters = 8

// AdapterMemory looks the request's adapter up on the eligible backend i. tracked is false if the
// request loads no adapter there. Caches of slots list their loaded models themselves.
func (m *Match) AdapterMemory(i int) (memory session.AdapterMemory, tracked bool) {
	tracker, ok := m.tables.Sessions.(adapterTracker)
	if !ok || m.req.Adapter == 0 || m.req.Work == query.WorkNone || m.set.Facts[i].Slotted {
		return memory, false
	}
	b := m.set.Backends[i]
	use := session.Turn{Key: m.req.Adapter, Slot: b.Slot, Generation: m.tables.Locations.Generation(b.Slot)}
	return tracker.AdapterMemory(use, cmp.Or(fleet.Described(b).MaxAdapters, defaultMaxAdapters)), true
}
