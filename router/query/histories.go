package query

import (
	"maps"
	"sync"
	"time"

	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/queue/room"
)

// maxHistories bounds the kinds of requests that are learned apart, at about 1 kB each. Further ones share one history.
const maxHistories = 1 << 13

// requestKind stands for the requests that probably come from one job.
type requestKind struct {
	model  *fleet.Model
	tenant string
	class  estimate.PromptClass
	work   Work
	// A tenant may send a batch at a lower priority than its chats.
	hasMedia, leavesHeadroom bool
}

// Histories has what each tenant's requests have taken, under AutoMaxActive. A request books memory before the length of its
// answer is known, so earlier requests of the same kind forecast it.
type Histories struct {
	mu      sync.Mutex
	byKind  map[requestKind]*room.History
	further room.History
	sweptAt time.Duration
}

// HistoryEntry is a request that a history counts as running.
type HistoryEntry struct {
	history   *room.History
	isGuessed bool // the history had no answer to go by when the request began
}

// find returns the history of requests like req. The caller holds the lock.
func (h *Histories) find(req *Query) *room.History {
	if req.Now-h.sweptAt > time.Minute {
		h.sweptAt = req.Now
		maps.DeleteFunc(h.byKind, func(_ requestKind, one *room.History) bool { return one.IsIdle(req.Now) })
	}
	kind := requestKind{req.Estimates, req.Tenant, req.Class(), req.Work, req.Media, req.Priority.LeavesHeadroom()}
	if found := h.byKind[kind]; found != nil {
		return found
	}
	if len(h.byKind) >= maxHistories {
		return &h.further
	}
	if h.byKind == nil {
		h.byKind = make(map[requestKind]*room.History)
	}
	h.byKind[kind] = new(room.History)
	return h.byKind[kind]
}

// expect forecasts a request.
func (h *Histories) expect(req *Query) room.Forecast {
	usual, _ := req.ExpectedAnswer()
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.find(req).Expect(req.Priority, req.answerLimit(), usual, req.Now)
}

// Begin counts a booked request until End.
func (h *Histories) Begin(req *Query) HistoryEntry {
	h.mu.Lock()
	defer h.mu.Unlock()
	history := h.find(req)
	return HistoryEntry{history, history.Begin(req.answerLimit(), req.Now)}
}

// End undoes Begin, and learns from what the request has taken.
func (h *Histories) End(e HistoryEntry, o room.Outcome, now time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	e.history.End(e.isGuessed, o, now)
}

// maxUnchainedPrompt bounds the memory that is booked for a prompt without a chain, in bytes of CBR.
const maxUnchainedPrompt = 8 << 10

// SizeOf forecasts what the request takes of an engine.
func (h *Histories) SizeOf(req *Query) room.Size {
	m := req.Estimates
	d := room.Size{
		Length: room.Length(req.Bytes), HasMedia: req.Media, Limit: req.answerLimit(), Sequences: min(max(req.Sequences, 1), fleet.MaxRunning), Priority: req.Priority,
		Forecast: h.expect(req), BytesPerToken: m.BytesPerToken(), KnowsBytesPerToken: m.KnowsBytesPerToken(),
	}
	if len(req.Chain) == 0 { // an upload or a list of inputs is never in memory as a whole, so the engine's KV usage has to tell
		d.Length = min(d.Length, maxUnchainedPrompt)
	}
	return d
}
