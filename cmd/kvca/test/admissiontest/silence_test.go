package admissiontest

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"kvca/bench/sim/engine"
)

// The reasons for which a stream's events say little of its engine's work.
const (
	toolCalls       = "tool-calls" // which a parser buffers until they are whole
	hiddenReasoning = "hidden-reasoning"
	largeEvents     = "large-events" // as under vLLM's --stream-interval
	deferred        = "deferred"     // by the engine, for an adapter or a grammar
)

// silence is how a part of a tenant's requests fall silent. The zero value has plain streams.
type silence struct {
	reason  string
	percent int
	// holdsRole says that not even the role marks the end of the prefill, as on Ollama.
	holdsRole bool
}

// drawSilences gives most tenants a silence, and half of them named end users.
func (w *draw) drawSilences(d dice) {
	holdsRole := oneOf(d, true, false)
	for i := range w.batches {
		b := &w.batches[i]
		b.users = oneOf(d, 0, 0, 1, 16)
		reason := oneOf(d, "", "", deferred)
		if b.streams { // their events are large in any case
			reason = oneOf(d, "", toolCalls, hiddenReasoning, deferred)
		}
		b.silence = newSilence(w.fleet, reason, oneOf(d, 30, 100), holdsRole)
	}
	w.chats.users = oneOf(d, 0, 16)
	w.chats.silence = newSilence(w.fleet, oneOf(d, "", toolCalls, hiddenReasoning, largeEvents, deferred), oneOf(d, 20, 50), holdsRole)
}

// dropSilences undoes drawSilences.
func (w *draw) dropSilences() {
	w.isPlain = true
	for i := range w.batches {
		w.batches[i].users = 0
		w.batches[i].silence = silence{}
	}
	w.chats.users = 0
	w.chats.silence = silence{}
}

// holdsRoles reports whether any tenant's streams begin without a role.
func (w *draw) holdsRoles() bool {
	return w.chats.silence.holdsRole || slices.ContainsFunc(w.batches, func(b batch) bool { return b.silence.holdsRole })
}

// newSilence drops a reason that the fleet can't have.
func newSilence(f fleet, reason string, percent int, holdsRole bool) silence {
	switch {
	case reason == "" || f.kind == embedder || reason == deferred && f.kind == llamaCpp:
		return silence{}
	case reason == deferred:
		return silence{reason: reason, percent: 5}
	case reason == largeEvents: // a setting of the engine
		return silence{reason: reason, percent: 100}
	}
	return silence{reason, percent, holdsRole}
}

// drawHeaders returns what tells the engine of one request's silence. beginsLate says that the first token is late for that reason.
func (s silence) drawHeaders(d dice, answerTokens int) (h http.Header, beginsLate bool) {
	h = http.Header{}
	if s.reason == "" || d.IntN(100) >= s.percent {
		return h, false
	}
	if s.holdsRole {
		h.Set(engine.HoldRoleHeader, "yes")
	}
	mostTokens := answerTokens * d.between(50, 90) / 100
	switch s.reason {
	case toolCalls:
		buffered := oneOf(d, mostTokens, answerTokens)
		h.Set(engine.BufferedTokensHeader, strconv.Itoa(buffered))
		return h, buffered == answerTokens
	case largeEvents:
		h.Set(engine.TokensPerWriteHeader, "20")
		return h, false
	case hiddenReasoning:
		h.Set(engine.HiddenTokensHeader, strconv.Itoa(mostTokens))
	case deferred:
		h.Set(engine.DeferredMillisHeader, strconv.Itoa(d.between(1000, 20_000)))
	}
	return h, true
}

// describeHabits has the words for a tenant's silence and its number of named users.
func describeHabits(s silence, users int) (text string) {
	if s.reason != "" {
		text = fmt.Sprintf(" %s %d%%", s.reason, s.percent)
	}
	if s.holdsRole {
		text += " held-role"
	}
	if users > 0 {
		text += fmt.Sprint(" users=", users)
	}
	return text
}
