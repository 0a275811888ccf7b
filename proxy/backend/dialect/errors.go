package dialect

import (
	"bytes"
	"cmp"
	"encoding/json"
	"net/http"
	"regexp"
	"slices"
	"strings"
)

// Cause is why an engine responded with an error, as far as its status and text tell.
type Cause uint8

// The causes. Only UnknownCause and Unavailable may count toward the circuit breaker.
const (
	UnknownCause Cause = iota
	QueueFull          // the engine has too much work
	TooLong            // the request exceeds this engine's context
	BadRequest         // no engine would serve the request
	Paused             // the engine takes no requests until it is resumed
	NoSuchRank         // the engine lacks the request's data-parallel rank
	// Unavailable is an error event that stands for 502, 503 or 504, and has no other cause.
	Unavailable
	// LoadFailed says that a server could not load the request's model. Its other models may still
	// work.
	LoadFailed
)

// ParseCause returns the cause of an error with this status and text. status is 0 for an error
// event that has no number.
func ParseCause(status int, text []byte) Cause {
	if _, refused := ParseRankRefusal(text); refused {
		return NoSuchRank
	}
	if (status == 0 || status == http.StatusServiceUnavailable) && mentions(text, allWords.paused) {
		return Paused
	}
	switch status {
	case http.StatusTooManyRequests:
		return QueueFull
	case http.StatusServiceUnavailable:
		if MeansFullQueue(text) {
			return QueueFull
		}
	case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
		if mentions(text, allWords.tooLong) {
			return TooLong
		}
		return BadRequest
	case 0, http.StatusInternalServerError:
		switch {
		case mentions(text, allWords.tooLong):
			return TooLong
		case mentions(text, allWords.badRequest):
			return BadRequest
		case status == 0 && MeansFullQueue(text):
			return QueueFull
		}
	}
	return UnknownCause
}

// ParseEventCause is ParseCause for an error event in a stream of status 200.
func ParseEventCause(status int, text []byte) Cause {
	hidden, refusesRank := readVLLMMessagesError(text)
	if refusesRank {
		return NoSuchRank
	}
	status = cmp.Or(status, hidden)
	cause := ParseCause(status, text)
	if cause == UnknownCause && status >= http.StatusBadGateway && status <= http.StatusGatewayTimeout {
		return Unavailable
	}
	return cause
}

// ReadError returns the true status of an error response, and its cause. Some engines report their
// own failures with a 4xx status.
func (d *Dialect) ReadError(status int, body []byte) (trueStatus int, cause Cause) {
	if d.unwrapError != nil {
		if inner, text := d.unwrapError(status, body); inner != 0 {
			status, body = inner, text
		}
	}
	if status >= http.StatusInternalServerError && mentions(body, d.errors.loadFailed) {
		return status, LoadFailed
	}
	return status, ParseCause(status, body)
}

// ParseAbort reports whether an event that ends a response at an engine's native API is an error in
// the shape of a response, with its cause and its message.
func ParseAbort(event []byte) (cause Cause, message []byte, failed bool) {
	for _, d := range all {
		if d.readAbort == nil {
			continue
		}
		if status, text := d.readAbort(event); status != 0 {
			return ParseEventCause(status, text), text, true
		}
	}
	return UnknownCause, nil, false
}

// MarksOwnAborts reports whether the engine gives a status to each abort that was not asked for.
func (d *Dialect) MarksOwnAborts() bool { return d.readAbort != nil }

// mentions reports whether text has one of the words, ignoring case. The words must be in lower
// case.
func mentions(text []byte, words []string) bool {
	text = bytes.ToLower(text)
	return slices.ContainsFunc(words, func(word string) bool { return bytes.Contains(text, []byte(word)) })
}

// errorWords are the phrases in an engine's errors. All but noPath are in lower case, and may
// appear anywhere in the text.
type errorWords struct {
	fullQueue  []string // the engine has too much work
	paused     []string // the engine rejects requests during a pause
	tooLong    []string // the request exceeds the engine's context
	badRequest []string // a client's mistake, where the status does not tell
	// loadFailed are the phrases in a 5xx which say that the engine could not load the model.
	// Unlike the others, they count only for this dialect.
	loadFailed []string
	// noPath is the engine's 404 for an unknown path, without white space: the whole body, or a
	// JSON string in it.
	noPath []string
}

// allWords has the phrases of all dialects.
var allWords = func() (w errorWords) {
	for _, d := range all {
		w.fullQueue = append(w.fullQueue, d.errors.fullQueue...)
		w.paused = append(w.paused, d.errors.paused...)
		w.tooLong = append(w.tooLong, d.errors.tooLong...)
		w.badRequest = append(w.badRequest, d.errors.badRequest...)
		w.noPath = append(w.noPath, d.errors.noPath...)
	}
	return w
}()

// MeansFullQueue reports whether the text of an engine's 503 or 429 says that it has too much work.
func MeansFullQueue(text []byte) bool { return mentions(text, allWords.fullQueue) }

// SaysNoPath reports whether an error is a web server's 404 for an unknown path, or vLLM's 403 for
// one that it has switched off.
func SaysNoPath(status int, body []byte) bool {
	if status != http.StatusNotFound {
		return status == http.StatusForbidden && bytes.Contains(body, []byte(`"Scale-out endpoints are disabled.`))
	}
	text := string(bytes.Join(bytes.Fields(body), nil))
	return slices.ContainsFunc(allWords.noPath, func(known string) bool {
		return text == known || strings.HasPrefix(known, `"`) && strings.Contains(text, known)
	})
}

// refusal is an error as engines write it: in OpenAI's format, or flat as up to vLLM 0.10.
type refusal struct {
	Message string          `json:"message"`
	Code    json.RawMessage `json:"code"`
	Error   json.RawMessage `json:"error"`
}

// readRefusal returns the zero value for a body that is no such error.
func readRefusal(body []byte) refusal {
	var outer, inner refusal
	if json.Unmarshal(body, &outer) != nil {
		return refusal{}
	}
	if len(outer.Error) == 0 {
		return outer
	}
	// Ollama's error is a string.
	if json.Unmarshal(outer.Error, &inner) != nil && json.Unmarshal(outer.Error, &inner.Message) != nil {
		return refusal{}
	}
	return inner
}

// beginsWith reports whether an error's message begins in one of these ways. Further on, it may
// quote what a client has sent.
func beginsWith(message string, beginnings ...string) bool {
	return slices.ContainsFunc(beginnings, func(b string) bool { return strings.HasPrefix(message, b) })
}

// SaysNoModel reports whether an error's body says that there is no such model. The name must
// appear in quotes in the message, or the code must say so, since other things may be missing too,
// such as a stored response.
func SaysNoModel(body []byte, model string) bool {
	r := readRefusal(body)
	if string(r.Code) == `"model_not_found"` {
		return true
	}
	text := strings.ToLower(r.Message)
	if !strings.Contains(text, "does not exist") && !strings.Contains(text, "not found") {
		return false
	}
	return slices.ContainsFunc([]string{"`", "'", `"`}, func(quote string) bool {
		return model != "" && strings.Contains(r.Message, quote+model+quote)
	})
}

// quotedValue follows a field's name in a copy of the request or among the error's own fields, as
// JSON or as Python prints it.
var quotedValue = regexp.MustCompile(`^\\*["']: ?\\*["']`)

// BlamesField reports whether an error with the status 400 or 422 complains about a field of the
// request whose value is a string. An error that only quotes the request does not.
func BlamesField(status int, text []byte, field string) bool {
	if status != http.StatusBadRequest && status != http.StatusUnprocessableEntity {
		return false
	}
	behindName := bytes.Split(text, []byte(field))[1:]
	return slices.ContainsFunc(behindName, func(rest []byte) bool { return !quotedValue.Match(rest) })
}
