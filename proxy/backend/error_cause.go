package backend

import (
	"bytes"
	"net/http"
	"slices"
)

// Cause is why an engine answered with an error, as far as its status and text tell.
type Cause uint8

// The causes. Only an error of an unknown cause may count toward the breaker.
const (
	UnknownCause Cause = iota
	QueueFull          // the engine has too much work
	TooLong            // the request exceeds this engine's context
	BadRequest         // no engine would serve the request
)

// CauseOf returns the cause of an error response of Do, and UnknownCause for any other response.
func CauseOf(resp *http.Response) Cause {
	if resp.StatusCode < http.StatusBadRequest {
		return UnknownCause
	}
	text, _ := errorText(resp)
	return ParseCause(resp.StatusCode, text)
}

// ParseCause returns the cause of an error with this status and text. status is 0 for an error event
// that has no number.
func ParseCause(status int, text []byte) Cause {
	switch status {
	case http.StatusTooManyRequests:
		return QueueFull
	case http.StatusServiceUnavailable:
		if MeansFullQueue(text) {
			return QueueFull
		}
	case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
		if mentions(text, tooLongWords) {
			return TooLong
		}
		return BadRequest
	case 0, http.StatusInternalServerError:
		switch {
		case mentions(text, tooLongWords):
			return TooLong
		case mentions(text, badRequestWords):
			return BadRequest
		case status == 0 && MeansFullQueue(text):
			return QueueFull
		}
	}
	return UnknownCause
}

// mentions reports whether text has one of the words, which are in lower case, in any case.
func mentions(text []byte, words []string) bool {
	text = bytes.ToLower(text)
	return slices.ContainsFunc(words, func(word string) bool { return bytes.Contains(text, []byte(word)) })
}

// tooLongWords occur in what engines say of a request beyond their context.
var tooLongWords = []string{
	"context length", "context_length_exceeded", "maximum model length", "max_model_len", // vLLM, SGLang, Ollama
	"maximum allowed length", "is longer than the maximum", // SGLang
	"exceed_context_size_error", "exceeds the available context size", // llama.cpp
}

// badRequestWords tell a client's mistake where the status does not. llama.cpp answers 500 to most
// requests that it can't parse or render.
var badRequestWords = []string{
	"invalid_request_error", "invalid_prompt", "badrequesterror", `"validation"`, // types of error events
	"input is not supported", "unsupported tool type", "unsupported content", "unsupported param", "requires --jinja",
	"failed to parse tool", "failed to parse messages", "failed to load image", "invalid url", "too large to process",
	"[json.exception", "jinja exception", "raise_exception",
	"required for image input", "image: unknown format", // Ollama
}
