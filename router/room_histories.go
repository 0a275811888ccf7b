package router

import (
	"maps"
	"sync"
	"time"

	"kvca/internal/room"
	"kvca/router/internal/estimate"
)

// maxHistories bounds the kinds of requests that are learned apart, at about 1 kB each. Further ones share one history.
const maxHistories = 1 << 13

// requestKind stands for the requests that probably come from one job.
type requestKind struct {
	model  *model
	tenant string
	class  estimate.PromptClass
	work   Work
	// A tenant may send a batch at a lower priority than its chats.
	hasMedia, leavesHeadroom bool
}

// histories has what each tenant's requests have taken, under AutoMaxActive.
type histories struct {
	mu      sync.Mutex
	byKind  map[requestKind]*room.History
	further room.History
	sweptAt time.Duration
}

// historyEntry is a request that a history counts as running.
type historyEntry struct {
	history   *room.History
	isGuessed bool
}

// find returns the history of requests like req. The caller holds the lock.
func (h *histories) find(m *model, req *Request, now time.Duration) *room.History {
	if now-h.sweptAt > time.Minute {
		h.sweptAt = now
		maps.DeleteFunc(h.byKind, func(_ requestKind, one *room.History) bool { return one.IsIdle(now) })
	}
	kind := requestKind{m, req.Tenant, req.class(), req.Work, req.Media, req.Rank.LeavesHeadroom()}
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

// expect forecasts a request of the model m.
func (h *histories) expect(m *model, req *Request, now time.Duration) room.Forecast {
	usual, _ := m.expectedAnswer(req, now)
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.find(m, req, now).Expect(req.Rank, req.answerLimit(), usual, now)
}

// begin counts a booked request until end.
func (h *histories) begin(m *model, req *Request, now time.Duration) historyEntry {
	h.mu.Lock()
	defer h.mu.Unlock()
	history := h.find(m, req, now)
	return historyEntry{history, history.Begin(req.answerLimit(), now)}
}

func (h *histories) end(e historyEntry, o room.Outcome, now time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	e.history.End(e.isGuessed, o, now)
}

// answerLimit is the most tokens that an answer can have, 0 for any number. A request without an answer takes one step.
func (q *Request) answerLimit() int64 {
	if q.Work != WorkAnswer {
		return 1
	}
	return min(q.MaxOutputTokens, maxOutputTokens)
}
