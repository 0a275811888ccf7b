package engine

import (
	"fmt"
	"net/http"
	"strconv"
)

const responsesPath = "/v1/responses"

// schedulerRefusals are the faults by which SGLang's scheduler drops a request. A stream has sent its status 200 by then.
var schedulerRefusals = map[string]*apiError{
	failFullQueue:      {Status: http.StatusServiceUnavailable, Message: "The request queue is full."},
	failWaitingTimeout: {Status: http.StatusServiceUnavailable, Message: "Request waiting timeout reached."},
}

func sglangTooLong(prompt, limit int) *apiError {
	return badRequest("", "Input length (%d tokens) exceeds the maximum allowed length (%d tokens). This model's maximum context "+
		"length is %[2]d tokens on this server. Use a shorter input or enable --allow-auto-truncate.", prompt, limit)
}

// flat is the error as SGLang's chats and completions have it.
func (e *apiError) flat() map[string]any {
	kind := e.Kind
	if e.Status >= http.StatusInternalServerError {
		kind = strconv.Itoa(e.Status)
	}
	return map[string]any{"object": "error", "message": e.Message, "type": kind, "param": nil, "code": e.Status}
}

// refuseAsSGLang answers with an error. Three of the APIs tell a streamed request of its mistake inside the stream.
func (c *call) refuseAsSGLang(e *apiError) {
	path, mistake := c.r.URL.Path, e.Status == http.StatusBadRequest
	switch {
	case mistake && c.steering.Stream && (c.anthropic || path == responsesPath || path == generatePath):
		_ = c.stream().fail(e) // the call is over either way
	case c.anthropic:
		c.writeJSON(e.Status, e.body(true))
	case path == responsesPath && e.Status >= http.StatusInternalServerError:
		wrapped := apiError{Status: http.StatusBadRequest, Kind: "invalid_request_error", Message: fmt.Sprintf("%d: %s", e.Status, e.Message)}
		c.writeJSON(wrapped.Status, wrapped.body(false))
	case path == responsesPath, mistake && path == generatePath:
		c.writeJSON(e.Status, e.body(false))
	default:
		c.writeJSON(e.Status, []byte(encode(e.flat())))
	}
}

// failAsSGLang queues the events that end a stream with an error.
func (st *stream) failAsSGLang(e *apiError) {
	switch path := st.c.r.URL.Path; {
	case st.c.anthropic: // it wraps the error in a whole message
		if !st.begun {
			st.event("message_start", `{"type":"message_start","message":{"type":"message","role":"assistant","content":[]}}`)
		}
		st.event("error", string(e.body(true)))
		st.event("message_stop", `{"type":"message_stop"}`)
		return
	case path == responsesPath: // whatever the cause, and without a status
		st.event("response.failed", `{"type":"response.failed","response":{"object":"response","status":"failed","output":[],`,
			`"error":{"code":"server_error","message":`, encode(e.Message), `}}}`)
		return
	case path == generatePath && e.Status >= http.StatusInternalServerError: // it looks like an empty answer
		reason := map[string]any{"type": "abort", "status_code": e.Status, "message": e.Message}
		st.event("", `{"text":"","output_ids":[],"meta_info":{"finish_reason":`, encode(reason), `,"completion_tokens":0}}`)
	default:
		st.event("", `{"error": `, encode(e.flat()), `}`)
	}
	st.event("", "[DONE]")
}
