package engine

import (
	"net/http"
	"slices"
)

// The errors of a vLLM that stops, in its words.
var (
	// errNoTokenizer follows SIGTERM, which ends the tokenizer's threads before all else.
	errNoTokenizer = internalError("cannot schedule new futures after shutdown")
	errCoreLost    = internalError("EngineCore encountered an issue. See stack trace (above) for the root cause.")
)

// coreLostInMessages is how errCoreLost ends a stream of messages: vLLM fails to read its own error as a chunk of a chat.
const coreLostInMessages = `{"type":"error","error":{"type":"internal_error","message":` +
	`"2 validation errors for ChatCompletionStreamResponse\nmodel\n  Field required\nchoices\n  Field required"}}`

// corePaths are those that the API server answers by a call to the core.
var corePaths = []string{
	"/pause", "/resume", "/is_paused", "/sleep", "/wake_up", "/is_sleeping", "/reset_prefix_cache", "/update_weights",
}

func internalError(message string) *apiError {
	const kind = "InternalServerError"
	return &apiError{Status: http.StatusInternalServerError, Kind: kind, AnthropicKind: kind, Message: message}
}

// refuseCoreCall answers a call to a core that is stopping or lost, and reports whether it has.
func (s *Server) refuseCoreCall(w http.ResponseWriter, r *http.Request) bool {
	stopping := s.terminating.Load() || s.coreLost.Load()
	if !stopping || !slices.Contains(corePaths, r.URL.Path) {
		return false
	}
	(&call{w: w}).writeJSON(http.StatusInternalServerError, []byte(`{"error":"Server shutting down"}`))
	return true
}

// checkStopping returns the error with which an engine that stops refuses the call before it reads the prompt.
func (c *call) checkStopping() error {
	switch {
	case c.s.coreLost.Load():
		return errCoreLost
	case c.s.terminating.Load() && c.r.URL.Path != "/v1/completions": // which may bring token ids
		return errNoTokenizer
	}
	return nil
}

// failForLostCore ends a stream as vLLM does when its core has died.
func (st *stream) failForLostCore() error {
	switch {
	case st.c.r.URL.Path == responsesPath:
		return errBroken
	case st.c.anthropic:
		st.event("error", coreLostInMessages)
	default:
		st.event("", string(errCoreLost.body(false)))
		st.event("", "[DONE]")
	}
	if err := st.flush(); err != nil {
		return err
	}
	return errEnded
}
