package admissiontest

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"kvca/bench/sim/engine"
)

// The reasons why a stream may stay silent while its engine is working.
const (
	toolCalls       = "tool-calls" // a parser buffers them until they are complete
	hiddenReasoning = "hidden-reasoning"
	largeEvents     = "large-events" // as under vLLM's --stream-interval
	deferred        = "deferred"     // the engine defers the request, to load an adapter or compile a grammar
)

// silence describes why a percentage of a tenant's streams send nothing for a while. The zero value
// means ordinary streams.
type silence struct {
	reason  string
	percent int
	// holdsRole is true if even the first event, with the role, is delayed, as on Ollama. Nothing
	// then marks the end of the prefill.
	holdsRole bool
}

// drawSilences gives most tenants a silence, and half of them end user IDs.
func (w *draw) drawSilences(d dice) {
	holdsRole := oneOf(d, true, false)
	for i := range w.batches {
		b := &w.batches[i]
		b.users = oneOf(d, 0, 0, 1, 16)
		reason := oneOf(d, "", "", deferred)
		if b.streams { // a batch's events are always large, so largeEvents is not an option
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

// newSilence returns a silence, or the zero value if the fleet's engines can't have that reason.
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

// drawHeaders returns the headers that make the simulated engine apply the silence to one request.
// beginsLate is true if the silence delays the first token.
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

// describeHabits describes a tenant's silence and its number of end users.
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
