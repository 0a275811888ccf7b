package query

import (
	"maps"
	"sync"
	"time"

	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/queue/room"
)

// maxHistories limits the number of request kinds that get their own history, of about 1 kB each. Any further kinds
// share one history.
const maxHistories = 1 << 13

// requestKind groups requests that probably come from the same workload.
type requestKind struct {
	model  *fleet.Model
	tenant string
	class  estimate.PromptClass
	work   Work
	// leavesHeadroom separates a tenant's low-priority batch jobs from its chats.
	hasMedia, leavesHeadroom bool
}

// Histories records the resources that each tenant's requests have used, under AutoMaxActive. A request must reserve
// memory before the length of its response is known, so the length is forecast from earlier requests of the same kind.
// Histories is safe for concurrent use.
type Histories struct {
	mu      sync.Mutex
	byKind  map[requestKind]*room.History
	further room.History
	sweptAt time.Duration
}

// HistoryEntry is the handle of a request that a history counts as running.
type HistoryEntry struct {
	history   *room.History
	isGuessed bool // the history had no completed response when the request began
}

// find returns the history of requests like req, and drops idle histories once a minute. The caller holds h.mu.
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

// expect forecasts a request's response from its history.
func (h *Histories) expect(req *Query) room.Forecast {
	usual, _ := req.ExpectedAnswer()
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.find(req).Expect(req.Priority, req.answerLimit(), usual, req.Now)
}

// Begin counts a routed request as running until End is called.
func (h *Histories) Begin(req *Query) HistoryEntry {
	h.mu.Lock()
	defer h.mu.Unlock()
	history := h.find(req)
	return HistoryEntry{history, history.Begin(req.answerLimit(), req.Now)}
}

// End stops counting the request as running, and learns from its outcome.
func (h *Histories) End(e HistoryEntry, o room.Outcome, now time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	e.history.End(e.isGuessed, o, now)
}

// maxUnchainedPrompt limits the memory, in bytes of CBR, that is reserved for a prompt without a chain. An upload or a
// list of inputs is never in the KV cache as a whole, so its real usage has to come from the engine's metrics.
const maxUnchainedPrompt = 8 << 10

// SizeOf forecasts the resources that the request will use on an engine.
func (h *Histories) SizeOf(req *Query) room.Size {
	m := req.Estimates
	d := room.Size{
		Length: room.Length(req.Bytes), HasMedia: req.Media, Limit: req.answerLimit(), Sequences: min(max(req.Sequences, 1), fleet.MaxRunning), Priority: req.Priority,
		Forecast: h.expect(req), BytesPerToken: m.BytesPerToken(), KnowsBytesPerToken: m.KnowsBytesPerToken(),
	}
	if len(req.Chain) == 0 {
		d.Length = min(d.Length, maxUnchainedPrompt)
	}
	return d
}
