// Package apierror holds the errors that the gateway itself returns, and writes them in the format
// of each API. It also reads an engine's error, to give it that format.
package apierror

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/dialect"
	"kvca/state/cbr"
)

// Error is a response that the gateway itself makes. Its code is stable: programs may branch on it.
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

// ForbidRetry sets the response header by which the SDKs of OpenAI and Anthropic don't send a
// failed request again.
func ForbidRetry(h http.Header) { h["X-Should-Retry"] = []string{"false"} }

// CodeTooLong is OpenAI's code for a prompt that exceeds the model's context.
const CodeTooLong = "context_length_exceeded"

func (e *Error) Error() string { return e.Code + ": " + e.Message }

// BadRequest is a 400. param names the field at fault, or is empty.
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

// Quote quotes a client's own text for a message, truncated to 200 bytes.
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

// FromFilter is the response to a body that engines may read in more than one way. It returns
// errors from outside package bodyfilter unchanged.
func FromFilter(err error) error {
	if fault, ok := errors.AsType[*bodyfilter.Error](err); ok {
		return BadRequest(fault.Code, Sentence(fault), "")
	}
	return err
}

// EngineText is the message of an engine's error, followed by its type if it has one.
func EngineText(body []byte) string {
	var parsed struct{ Type string }
	json.Unmarshal(body, &parsed) // plain text has no such fields
	message := ParseEngine(http.StatusBadGateway, body, dialect.UnknownCause).Message
	if parsed.Type == "" {
		return message
	}
	return message + " (" + parsed.Type + ")"
}

// ParseEngine reads an engine's rejection in the formats that engines use. Its cause decides the
// status and the code where the engine's own would mislead a client.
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
	parsed := shape.detail
	if len(shape.Error) > 0 && json.Unmarshal(shape.Error, &parsed) != nil {
		json.Unmarshal(shape.Error, &parsed.Message)
	}
	if parsed.Message == "" && shape.Detail != nil {
		parsed.Message = fmt.Sprint(shape.Detail)
	}
	message := cmp.Or(parsed.Message, strings.TrimSpace(string(body)), http.StatusText(status))
	fault := &Error{Status: status, Code: "backend_refused", Message: message, Param: parsed.Param}
	if code, ok := parsed.Code.(string); ok && code != "" {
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

// Style is how an API formats its errors and ends its streams.
type Style uint8

// The styles.
const (
	OpenAI    Style = iota // error objects; streams end in [DONE]
	Anthropic              // typed error objects; streams of named events
	Responses              // OpenAI's error objects; streams of named events
	Ollama                 // errors and the lines of streams are plain objects
	TGI                    // errors are plain objects; streams of events
)

// kind is the error's type in OpenAI's and Anthropic's terms.
func (e *Error) kind(s Style) string {
	switch {
	case e.Status == http.StatusNotFound:
		return "not_found_error"
	case e.Status == http.StatusTooManyRequests:
		return "rate_limit_error"
	case e.Status == http.StatusUnauthorized:
		return "authentication_error"
	case e.Status == http.StatusForbidden:
		return "permission_error"
	case e.Status == http.StatusRequestEntityTooLarge && s == Anthropic:
		return "request_too_large"
	case e.Status < 500:
		return "invalid_request_error"
	case s == Anthropic && e.Status == http.StatusServiceUnavailable:
		return "overloaded_error"
	case s == Anthropic:
		return "api_error"
	default:
		return "server_error"
	}
}

type openAIError struct {
	Message string  `json:"message"`
	Type    string  `json:"type"`
	Param   *string `json:"param"`
	Code    string  `json:"code"`
}

type anthropicError struct {
	Type    string           `json:"type"`
	Message string           `json:"message"`
	Code    string           `json:"code"`
	Details anthropicDetails `json:"details"`
}

// anthropicDetails has the code where Anthropic's own clients look for it.
type anthropicDetails struct {
	Code string `json:"error_code"`
}

// plainError is the error format of Ollama and TGI, whose clients read the first one or two fields.
type plainError struct {
	Error string `json:"error"`
	Type  string `json:"error_type"`
	Code  string `json:"code"`
}

// Body is the error in the format of the endpoint's API.
func (e *Error) Body(s Style, requestID string) []byte {
	var v any
	if s == Anthropic {
		v = struct {
			Type      string         `json:"type"`
			Error     anthropicError `json:"error"`
			RequestID string         `json:"request_id"`
		}{"error", anthropicError{e.kind(s), e.Message, e.Code, anthropicDetails{e.Code}}, requestID}
	} else if s == Ollama || s == TGI {
		v = plainError{e.Message, e.kind(s), e.Code}
	} else {
		v = struct {
			Error openAIError `json:"error"`
		}{e.openAI(s)}
	}
	b, _ := json.Marshal(v) // strings only: can't fail
	return b
}

func (e *Error) openAI(s Style) openAIError {
	o := openAIError{Message: e.Message, Type: e.kind(s), Code: e.Code}
	if e.Param != "" {
		o.Param = &e.Param
	}
	return o
}

// Position is how far a stream of the Responses API has progressed. It is zero before the first
// event.
type Position struct {
	ResponseID   string
	NextSequence int64 // the sequence number of the next event
}

// Event is the error as the last event of a stream.
func (e *Error) Event(s Style, requestID string, before Position) []byte {
	switch s {
	case Anthropic:
		return []byte("event: error\ndata: " + string(e.Body(s, requestID)) + "\n\n")
	case Responses:
		return e.responseFailed(before)
	default:
		return []byte("data: " + string(e.Body(s, requestID)) + "\n\n")
	}
}

// responseFailed is the error event of the Responses API. OpenAI's clients require the id of
// response.created. If that event never came, they need a top-level error field.
func (e *Error) responseFailed(before Position) []byte {
	response := map[string]any{
		"id": nil, "object": "response", "status": "failed",
		"error": map[string]string{"code": e.responseCode(), "message": e.Message},
	}
	event := map[string]any{"type": "response.failed", "sequence_number": before.NextSequence, "response": response}
	if before.ResponseID != "" {
		response["id"] = before.ResponseID
	} else {
		event["error"] = e.openAI(Responses)
	}
	b, _ := json.Marshal(event) // strings and numbers only: can't fail
	return []byte("event: response.failed\ndata: " + string(b) + "\n\n")
}

// responseCode is the code of a failed response. Clients of that API have no status to rely on.
// They repeat a request after any code that they don't know, so a rejection of the request itself
// gets one of OpenAI's.
func (e *Error) responseCode() string {
	transient := e.Status == http.StatusRequestTimeout || e.Status == http.StatusConflict || e.Status == http.StatusTooManyRequests
	if e.Status/100 != 4 || transient || e.Code == CodeTooLong {
		return e.Code
	}
	return "invalid_prompt"
}

// Write sends the error as a complete response.
func (e *Error) Write(w http.ResponseWriter, s Style, requestID string) {
	b := e.Body(s, requestID)
	h := w.Header()
	h.Set("Content-Type", "application/json")
	h.Set("Content-Length", strconv.Itoa(len(b)))
	if e.RetryAfter > 0 {
		h.Set("Retry-After", strconv.Itoa(e.RetryAfter))
	}
	if e.NoRetry {
		ForbidRetry(h)
	}
	w.WriteHeader(e.Status)
	w.Write(b) // a client that is gone loses nothing
}

// WriteAdmin sends an error of the admin API, in the format of the client API.
func WriteAdmin(w http.ResponseWriter, status int, code, message string) {
	(&Error{Status: status, Code: code, Message: message}).Write(w, OpenAI, "")
}

// WriteJSON responds with v, which must be a type that can be encoded.
func WriteJSON(w http.ResponseWriter, status int, v any) {
	b, err := json.MarshalIndent(v, "", " ")
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	w.Write(append(b, '\n')) // a client that is gone loses nothing
}

// BodyTooLarge is the error for a body of more than limit bytes.
func BodyTooLarge(limit int64) *Error {
	return &Error{
		Status: http.StatusRequestEntityTooLarge, Code: "body_too_large",
		Message: fmt.Sprintf("The request body exceeds %d bytes, the limit of this gateway.", limit),
	}
}

// FromDecoder is the error for a JSON body, read through http.MaxBytesReader, that could not be
// decoded. example shows a good one.
func FromDecoder(err error, example string) *Error {
	if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return BodyTooLarge(tooLarge.Limit)
	}
	return BadRequest("invalid_json", "Expected "+example+": "+err.Error()+".", "")
}
