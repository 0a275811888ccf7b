package answer

import (
	"net/http"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/dialect"
	"kvca/proxy/internal/headers"
)

// API is what is known of a path's answers before one comes.
type API struct {
	Style apierror.Style
	// Native says that the path is an engine's own, and has its own names for token counts.
	Native bool
	// KnownEvents says that it is known which events carry output, and which is the last.
	KnownEvents bool
	// Resumes says that the path continues a stored response's stream, of which nothing may be left.
	Resumes bool
	// HasText says that answers are generated text, whose length in tokens can be estimated.
	HasText bool
	// PromptOnly says that answers are one JSON value computed from the prompt, such as embeddings.
	PromptOnly bool
	// HidesUsage says that the gateway has asked for a stream's usage, so a Reader keeps that event from the client.
	HidesUsage bool
	// Signs are those of the engine that answers.
	Signs dialect.Signs
}

// At returns the API as a backend speaks it. b is nil if it is unknown.
func (api API) At(b *backend.Backend) API {
	if b != nil {
		api.Signs = b.Signs()
	}
	return api
}

// NewScanner returns the scanner for a response. It does not read its body.
func NewScanner(resp *http.Response, api API) Scanner {
	kind, coding := headers.First(resp.Header, "Content-Type"), headers.First(resp.Header, "Content-Encoding")
	w := Scanner{Success: resp.StatusCode/100 == 2, style: api.Style, Native: api.Native, knownEvents: api.KnownEvents, hasText: api.HasText}
	w.signs = api.Signs
	w.hidesUsage = api.HidesUsage
	w.jsonLines = strings.HasPrefix(kind, "application/x-ndjson")
	w.Events = w.jsonLines || strings.HasPrefix(kind, "text/event-stream")
	w.complete = !w.Native && !w.knownEvents && !(api.Resumes && endsByClosing(resp))
	w.compressed = coding != "" && coding != "identity"
	w.guarded = w.Success && !w.compressed && (w.Events && (w.knownEvents || w.Native) || !w.Events && (w.hasText || api.PromptOnly))
	return w
}

// Began reports whether a successful answer has begun and not failed: with its headers if it is not
// streamed, and with its first output if it is.
func (w *Scanner) Began() bool { return w.HadOutput() && !w.Failed }

// Opened is Began, except that a chunk with only the role counts as output. An engine may write for long behind
// it, if it hides its reasoning.
func (w *Scanner) Opened() bool { return w.Success && !w.Failed && (!w.Events || w.opened) }

// WritesUnseen reports whether the engine has computed the prompt, although its stream has had no output yet.
func (w *Scanner) WritesUnseen() bool {
	return w.signs.RoleEndsPrefill && w.opened && !w.begun && !w.Failed && !w.Aborted
}

// HadOutput is Began, but also true for a stream that has failed behind its first output.
func (w *Scanner) HadOutput() bool { return w.Success && (!w.Events || w.begun) }

// StoppedShort reports whether a stream that has ended lacks both its end and an error event.
func (w *Scanner) StoppedShort() bool {
	return w.Success && w.Events && !w.compressed && (w.cutInEvent || !w.complete && !w.sawLast)
}

// TakesComments reports whether the answer is a stream of server-sent events that comments can be
// added to.
func (w *Scanner) TakesComments() bool { return w.Success && w.Events && !w.jsonLines && !w.compressed }

// Prefill returns how many tokens the engine says it computed, and in what time.
func (w *Scanner) Prefill() (tokens int64, took time.Duration) { return w.nativeUsage.prefill() }

// ErrorEvent returns the event that ends a broken stream, on lines of its own even if the backend was
// lost inside an event. It returns nil for an answer that can't take one.
func (w *Scanner) ErrorEvent(fault *apierror.Error, requestID string) []byte {
	if !w.Events || w.compressed {
		return nil
	}
	separator, event := "\n\n", fault.Event(w.style, requestID, w.Position)
	if w.jsonLines {
		separator, event = "\n", append(fault.Body(w.style, requestID), '\n')
	}
	if w.MidEvent() {
		return append([]byte(separator), event...)
	}
	return event
}
