// Package apierror holds the errors that the gateway itself answers, and writes them in the shape of
// each API.
package apierror

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/dialect"
	"kvca/state/cbr"
)

// Error is an answer that the gateway itself makes. Its code is stable:
// programs may branch on it.
type Error struct {
	Status  int
	Code    string
	Message string
	Param   string
	// RetryAfter is in seconds, 0 for none.
	RetryAfter int
	// NoRetry adds the header of ForbidRetry.
	NoRetry bool
}

// ForbidRetry sets the response header by which the SDKs of OpenAI and Anthropic don't send a failed request again.
func ForbidRetry(h http.Header) { h["X-Should-Retry"] = []string{"false"} }

// CodeTooLong is OpenAI's code for a prompt that exceeds the model's context.
const CodeTooLong = "context_length_exceeded"

func (e *Error) Error() string { return e.Code + ": " + e.Message }

// BadRequest is a 400. param names the member at fault, or is empty.
func BadRequest(code, message, param string) *Error {
	return &Error{Status: http.StatusBadRequest, Code: code, Message: message, Param: param}
}

// Forbidden is a 403.
func Forbidden(code, message, param string) *Error {
	return &Error{Status: http.StatusForbidden, Code: code, Message: message, Param: param}
}

// Unavailable is a 503 that asks for another try in a second.
func Unavailable(code, message string) *Error {
	return &Error{Status: http.StatusServiceUnavailable, Code: code, Message: message, RetryAfter: 1}
}

// From returns the *Error in err. Any other error becomes a 400.
func From(err error) *Error {
	if api, ok := errors.AsType[*Error](err); ok {
		return api
	}
	if fault, ok := errors.AsType[*cbr.Error](err); ok {
		return BadRequest(fault.Code, fault.Message, fault.Param)
	}
	return BadRequest("invalid_request", err.Error(), "")
}

// UnknownModel is a 404 that lists up to 20 of the known models.
func UnknownModel(model string, known []string) *Error {
	const most = 20
	list := strings.Join(known[:min(len(known), most)], ", ")
	if len(known) > most {
		list += fmt.Sprintf(" and %d more", len(known)-most)
	}
	return &Error{
		Status: http.StatusNotFound, Code: "model_not_found", Param: "model",
		Message: fmt.Sprintf("The model %s does not exist. Models served here: %s.", Quote(model), cmp.Or(list, "none yet")),
	}
}

// Quote quotes a client's own text for a message, cut to 200 bytes.
func Quote(s string) string {
	if len(s) > 200 {
		s = s[:200] + "..."
	}
	return strconv.Quote(s)
}

// Sentence gives an error's text a capital letter and a full stop.
func Sentence(err error) string {
	text := err.Error()
	return strings.ToUpper(text[:min(1, len(text))]) + text[min(1, len(text)):] + "."
}

// FromFilter is the answer to a body that engines may read in more than one way. It returns
// other errors than those of package bodyfilter unchanged.
func FromFilter(err error) error {
	if fault, ok := errors.AsType[*bodyfilter.Error](err); ok {
		return BadRequest(fault.Code, Sentence(fault), "")
	}
	return err
}

// EngineText is the message of an engine's error, followed by its type if it has one.
func EngineText(body []byte) string {
	var said struct{ Type string }
	json.Unmarshal(body, &said) // a text has none
	message := ParseEngine(http.StatusBadGateway, body, dialect.UnknownCause).Message
	if said.Type == "" {
		return message
	}
	return message + " (" + said.Type + ")"
}

// ParseEngine reads an engine's refusal in the shapes that engines give it. Its cause decides the status
// and the code where the engine's own would mislead a client.
func ParseEngine(status int, body []byte, cause dialect.Cause) *Error {
	type detail struct {
		Message string
		Code    any
		Param   string
	}
	var shape struct {
		detail
		Error  json.RawMessage
		Detail any
	}
	json.Unmarshal(body, &shape) // what can't be read is passed on as text
	said := shape.detail
	if len(shape.Error) > 0 && json.Unmarshal(shape.Error, &said) != nil {
		json.Unmarshal(shape.Error, &said.Message)
	}
	if said.Message == "" && shape.Detail != nil {
		said.Message = fmt.Sprint(shape.Detail)
	}
	message := cmp.Or(said.Message, strings.TrimSpace(string(body)), http.StatusText(status))
	fault := &Error{Status: status, Code: "backend_refused", Message: message, Param: said.Param}
	if code, ok := said.Code.(string); ok && code != "" {
		fault.Code = code
	}
	if cause == dialect.TooLong {
		fault.Code = CodeTooLong
	}
	if status/100 != 4 && (cause == dialect.TooLong || cause == dialect.BadRequest) {
		fault.Status = http.StatusBadRequest
	}
	return fault
}
