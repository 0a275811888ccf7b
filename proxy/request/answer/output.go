package answer

import (
	"net/http"
	"strings"
	"time"

	"kvca/internal/headers"
	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/request/apierror"
)

const (
	// bytesPerToken is typical of English text in the large vocabularies.
	bytesPerToken = 4
	// An event with more text than maxShortBytes has many tokens, such as a tool call that a parser
	// has held back.
	maxShortBytes = 32
	// minShortEvents is how many short events are needed for their mean number of tokens.
	minShortEvents = 8
)

// outputSize measures the text of a stream, for the estimate of its tokens where the engine does
// not count them.
type outputSize struct {
	events, textBytes     int64 // of the events with text
	counted               int64 // those events up to the engine's latest usage
	longEvents, longBytes int64 // of those with more than maxShortBytes
}

// add counts the bytes of text in one event.
func (o *outputSize) add(text int64) {
	if text > 0 {
		o.events++
		o.textBytes += text
	}
	if text > maxShortBytes {
		o.longEvents++
		o.longBytes += text
	}
}

// OutputTokens returns what a response that has ended has generated, over all its choices. That is
// the engine's count, unless there is none or the stream was disconnected after it. It is then
// estimated from the text, with at least a token for each event.
func (w *Scanner) OutputTokens() (tokens int64, estimated bool) {
	u, hasUsage := w.Usage()
	estimate := w.TokensByText()
	isCurrent := w.Native || w.output.counted == w.output.events || w.complete && !w.Failed
	switch {
	case u.Completion > 0 && isCurrent, hasUsage && (estimate == 0 || !w.Events):
		return u.Completion, false
	case estimate == 0 && w.begun: // token ids, or an unknown API
		return w.Chunks, true
	}
	return max(u.Completion, estimate), estimate > 0
}

// StreamedText returns how many bytes of text a stream's events have had so far, over all its
// choices.
func (w *Scanner) StreamedText() int64 { return w.output.textBytes }

// TokensByText estimates a response's tokens from its text, over all its choices, with at least a
// token for each event.
func (w *Scanner) TokensByText() int64 {
	return max(w.output.events, divideUp(w.textBytes(), bytesPerToken))
}

// ShowsFirstToken reports whether a stream has had an event that its engine sends with the first
// token, even if that token is hidden.
func (w *Scanner) ShowsFirstToken() bool {
	return w.WritesUnseen() || w.signs.RoleEndsPrefill && w.style == apierror.OpenAI && w.opened
}

// StreamedTokens estimates the tokens that a stream has shown so far, over all its choices. A long
// event counts by its text. The text of a short one says little, so it counts as perEvent tokens.
func (w *Scanner) StreamedTokens(perEvent float64) float64 {
	o := &w.output
	return perEvent*float64(o.events-o.longEvents) + float64(o.longBytes)/bytesPerToken
}

// TokensPerEvent returns the mean tokens in the short events of a stream that has ended with the
// given total of tokens. That is above 1 under speculative decoding, for example. The text bounds
// it, since hidden reasoning is in no event. ok is false for too few events.
func (w *Scanner) TokensPerEvent(tokens int64) (perEvent float64, ok bool) {
	o := &w.output
	short := o.events - o.longEvents
	if short < minShortEvents {
		return 0, false
	}
	shown := min(float64(tokens), float64(o.textBytes)/bytesPerToken)
	return max((shown-w.StreamedTokens(0))/float64(short), 1), true
}

func divideUp(a, b int64) int64 { return (a + b - 1) / b }

// LacksText reports whether a response that has ended has no generated text, as far as that can be
// determined. An engine's native API may return token ids.
func (w *Scanner) LacksText() bool {
	if !w.hasText || w.compressed || w.textBytes() > 0 {
		return false
	}
	return !w.Native || w.ReportedOutputTokens() <= 1
}

// textBytes is the length of the generated text so far.
func (w *Scanner) textBytes() int64 {
	if w.Events || !w.hasText && w.shape != transcriptShape || !w.Success {
		return w.output.textBytes
	}
	return w.facts.textBytes
}

// API is what is known about a path's responses before one comes.
type API struct {
	Style apierror.Style
	// Native says that the path is an engine's own, and has its own names for token counts.
	Native bool
	// KnownEvents says that the gateway knows which events carry output, and which is the last.
	KnownEvents bool
	// Resumes says that the path continues a stored response's stream, of which nothing may be
	// left.
	Resumes bool
	// HasText says that responses are generated text, whose length in tokens can be estimated.
	HasText bool
	// Transcribes says that the request is a recording, and the response its transcript.
	Transcribes bool
	// Uncompressed says that the request has asked for the coding identity.
	Uncompressed bool
	// HasAnyID says that the id of a stored response need not begin with resp_, as at some
	// providers.
	HasAnyID bool
	// OneValue says that responses are one JSON value without generated text, such as embeddings or
	// a count of tokens.
	OneValue bool
	// Stream says that the request asks for a stream.
	Stream bool
	// HoldsSpaceUntil is until when a Reader holds back white space that comes before a
	// non-streaming response. The request can be retried at another backend only until the client
	// is sent something.
	HoldsSpaceUntil time.Time
	// MayBeTruncated says that the usage may prove a truncated prompt, so a Reader holds back long
	// embeddings too.
	MayBeTruncated bool
	// Background says that the request asks for a response that the engine keeps generating after
	// it has responded.
	Background bool
	// Model is the model that was asked for, and Engine judges a response that names another.
	// Either may be zero.
	Model  string
	Engine Engine
	// HidesUsage says that the gateway has asked for a stream's usage, so a Reader keeps that event
	// from the client.
	HidesUsage bool
	// Signs are the signs of the engine that responds.
	Signs dialect.Signs
}

// At returns the API as a backend speaks it. b is nil if it is unknown.
func (api API) At(b *backend.Backend) API {
	if b != nil {
		api.Signs = b.Reported().Signs()
		api.Engine = b
	}
	return api
}

func (api API) requestedFraming() framing {
	switch {
	case !api.Stream:
		return oneValue
	case api.Style == apierror.Ollama:
		return jsonLines
	}
	return serverSentEvents
}

// NewScanner returns the scanner for a response. It does not read its body.
func NewScanner(resp *http.Response, api API) Scanner {
	kind, coding := headers.First(resp.Header, "Content-Type"), headers.First(resp.Header, "Content-Encoding")
	w := Scanner{Success: resp.StatusCode/100 == 2, style: api.Style, Native: api.Native, knownEvents: api.KnownEvents, hasText: api.HasText}
	w.signs = api.Signs
	w.hidesUsage = api.HidesUsage
	w.hasAnyID = api.HasAnyID
	w.compressed = coding != "" && !strings.EqualFold(coding, "identity")
	if w.compressed && w.Success && api.Uncompressed {
		w.Defect = Compressed
		w.suspended = true
	}
	d := &w.detector
	d.declared, d.requested = framingOfType(kind), api.requestedFraming()
	d.isFixed = !w.Success || w.compressed || !api.HasText || api.Stream && d.declared == d.requested
	w.setFraming(d.expected())
	// complete says that a stream may end at this point. A stream of an unknown API may end
	// anywhere, except that a resumed response needs an event if only the closing of the connection
	// marks its end.
	w.complete = !w.Native && !w.knownEvents && !(api.Resumes && endsByClosing(resp))
	// guarded says that the scanner understands the response well enough to withhold an error or an
	// abort from the client.
	w.guarded = w.Success && !w.compressed && (w.Events && (w.knownEvents || w.Native) || !w.Events && (w.hasText || api.OneValue))
	// vLLM's embeddings may be binary.
	isBinary := api.OneValue && strings.HasPrefix(kind, "application/") && !strings.Contains(kind, "json")
	w.body.wantsJSON = w.guarded && !isBinary
	// A further gateway reports its fallback model in this header.
	if w.guarded && api.Engine != nil && resp.Header["X-Kvca-Model"] == nil {
		w.engine, w.askedModel = api.Engine, api.Model
	}
	w.shape = shapeOf(api)
	w.beginJSON()
	return w
}

// Began reports whether a successful response has begun and not failed: with its headers if it is
// not streamed, and with its first output if it is.
func (w *Scanner) Began() bool { return w.HadOutput() && !w.Failed }

// Opened is Began, except that a chunk with only the role counts as output. An engine may generate
// for a long time after it, if it hides its reasoning.
func (w *Scanner) Opened() bool { return w.Success && !w.Failed && (!w.Events || w.opened) }

// WritesUnseen reports whether the engine has computed the prompt, although its stream has had no
// output yet.
func (w *Scanner) WritesUnseen() bool {
	return w.signs.RoleEndsPrefill && w.opened && !w.begun && !w.Failed && !w.Aborted
}

// HadOutput is Began, but also true for a stream that has failed after its first output.
func (w *Scanner) HadOutput() bool { return w.Success && (!w.Events || w.begun) }

// StoppedShort reports whether a stream that has ended lacks both its end and an error event.
func (w *Scanner) StoppedShort() bool {
	return w.Success && w.Events && !w.compressed && (w.cutInEvent || !w.complete && !w.sawLast)
}

// TakesComments reports whether the response is a stream of server-sent events that comments can be
// added to.
func (w *Scanner) TakesComments() bool { return w.Success && w.Events && !w.jsonLines && !w.compressed }

// ErrorEvent returns the event that ends a broken stream, on lines of its own even if the backend
// was lost inside an event. For a non-streaming response of which the client has only white space,
// it returns the error's JSON. It returns nil for any other response.
func (w *Scanner) ErrorEvent(fault *apierror.Error, requestID string) []byte {
	if !w.Events && w.body.spaceWentAhead && !w.body.hasPassedText {
		return fault.Body(w.style, requestID)
	}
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
