package answer

import (
	"bytes"
	"encoding/json"
	"slices"
	"strconv"

	"kvca/internal/jsonwalk"
)

// facts holds what the scanner has read from one event, or from a non-streaming response.
type facts struct {
	counts    counts
	textBytes int64

	kind     eventKind // by its type
	status   ResponseStatus
	sequence int64
	index    int64 // of the choice that is being read, or of a response in a batch

	hasIndex, hasUsage, hasProgress, hasResult, hasDetail bool
	// hasResponse says that an event has the response, and with it parts of the request.
	hasResponse bool
	isError     bool
	errorObject []byte // nil if the error is not an object

	// These are for chats and completions:
	hasChoices            bool
	choices               int
	open, finished        uint64 // a bit for each of the first 64 choices
	choiceEnds, anyEnds   bool   // the current choice has a finish_reason; any has
	hasRole, hasDeltaItem bool
	hasFailureReason      bool // see dialect.Signs

	showsAbort bool // as its finish_reason, or as a response's status

	// These are for messages:
	hasStopReason, hasNullStopReason bool

	// These are for an engine's native API:
	isLast, goesOn bool
}

// eventKind is what the name or type of an event says. Engines write it in both places, or in one.
type eventKind uint8

const (
	otherKind   eventKind = iota
	preludeKind           // sent before the engine has computed anything
	reasonKind            // has a message's stop_reason
	lastKind
	errorKind
	messageKind // a non-streaming response of Anthropic's API
)

func kindOf(name []byte) eventKind {
	switch string(name) {
	case "error", "response.failed":
		return errorKind
	case "ping", "message_start", "response.created", "response.in_progress", "response.queued":
		return preludeKind
	case "message_delta":
		return reasonKind
	case "message_stop", "response.completed", "response.incomplete":
		return lastKind
	case "message":
		return messageKind
	}
	return otherKind
}

// maxResponseID bounds the id of a stored response, in bytes.
const maxResponseID = 128

// minRandomID is the length from which an id without the usual prefix can't be an ordinary word.
const minRandomID = 16

// beginJSON forgets the facts of the last event.
func (w *Scanner) beginJSON() {
	w.facts = facts{}
	w.pattern.reset()
	w.walker.Reset(w.shape)
}

// readJSON adds the next piece of an event's data, or of a non-streaming response, to the facts.
func (w *Scanner) readJSON(b []byte) {
	hadID := w.ResponseID != ""
	w.piece = b
	w.walker.Feed(b, w.readValue)
	w.piece = nil
	if !hadID && w.ResponseID != "" && w.OnResponseID != nil && w.Defect == NoDefect {
		w.OnResponseID(w.ResponseID)
	}
}

func (w *Scanner) readValue(v jsonwalk.Value) {
	f := &w.facts
	isString := v.Kind == jsonwalk.String
	switch v.Field {
	default:
		if n, ok := number(v); ok {
			f.counts.set(v.Field, n)
			w.pattern.addGap(v)
		}
	case iterationInputTokens, iterationCachedTokens, iterationOutputTokens:
		f.counts.set(v.Field, f.counts.values[v.Field]+float64(wholeNumber(v)))
		w.pattern.discard()
	case durationField:
		if seconds, err := strconv.ParseFloat(string(v.Text), 64); err == nil && seconds > 0 {
			f.counts.set(audioSeconds, seconds)
		}
	case textField:
		if isString {
			w.addText(v)
		}
	case argumentsField:
		if v.Kind != jsonwalk.Literal {
			w.addText(v)
		}
	case wholeTextField:
		f.isLast, f.goesOn = isString, !isString
		if isString && !w.Events {
			w.addText(v)
		}
	case modelField:
		if isString {
			w.checkModel(v.Text)
		}
	case typeField:
		f.kind = kindOf(v.Text)
		f.isError = f.isError || f.kind == errorKind
	case objectField:
		f.isError = f.isError || string(v.Text) == "error"
	case errorField, responseErrorField:
		if !isEmpty(v) && !hasOnlyEmptyValues(v) {
			f.isError = f.isError || v.Field == errorField
			if v.Kind == jsonwalk.Nested {
				f.errorObject = bytes.Clone(v.Text)
			}
		}
	case detailField:
		f.hasDetail = true
	case resultField:
		f.hasResult = f.hasResult || v.Kind != jsonwalk.Literal
	case usageField:
		f.hasUsage = true
	case progressField:
		f.hasProgress = v.Kind == jsonwalk.Nested
	case choicesField:
		f.hasChoices = v.Kind == jsonwalk.Closing
	case choiceField:
		f.hasResult = f.hasResult || v.Kind == jsonwalk.Opening
		if v.Kind == jsonwalk.Closing {
			f.endChoice()
		}
	case indexField:
		f.index, f.hasIndex = wholeNumber(v), true
	case finishField:
		f.choiceEnds = isString && len(v.Text) > 0
		f.showsAbort = f.showsAbort || string(v.Text) == "abort"
		f.hasFailureReason = f.hasFailureReason || f.choiceEnds && string(v.Text) == w.signs.FailureReason
	case roleField:
		f.hasRole = true
	case deltaItemField:
		f.hasDeltaItem = f.hasDeltaItem || !isEmpty(v)
	case stopReasonField:
		f.hasStopReason, f.hasNullStopReason = isString, !isString
	case responseField:
		f.hasResponse = true
	case responseIDField:
		isID := bytes.HasPrefix(v.Text, []byte("resp_")) || w.hasAnyID && isString && len(v.Text) >= minRandomID
		if w.ResponseID == "" && isID && len(v.Text) <= maxResponseID {
			w.ResponseID = string(v.Text)
		}
	case statusField:
		f.status = statusByName[string(v.Text)]
		f.showsAbort = string(v.Text) == "cancelled"
	case sequenceField:
		f.sequence = wholeNumber(v)
		if v.Kind == jsonwalk.Literal {
			w.pattern.addGap(v)
		}
	case batchAnswerField:
		if v.Kind == jsonwalk.Closing {
			w.batch.add(w.batch.listed, f.counts)
			w.batch.listed++
			f.counts = counts{}
			f.hasResult = true
			w.pattern.discard()
		}
	case doneField:
		f.isLast, f.goesOn = string(v.Text) == "true", string(v.Text) == "false"
	case nativeFinishField, nativeFinishTypeField:
		f.goesOn = v.Field == nativeFinishField && v.Kind == jsonwalk.Literal
		f.showsAbort = f.showsAbort || string(v.Text) == "abort"
	}
}

func (w *Scanner) addText(v jsonwalk.Value) {
	if v.Size > 0 {
		w.facts.textBytes += int64(v.Size)
		w.sample.add(w.piece[v.Start:v.End])
		w.pattern.addGap(v)
	}
}

func (f *facts) endChoice() {
	if bit := uint64(1) << f.index; f.choiceEnds {
		f.finished |= bit
		f.anyEnds = true
	} else {
		f.open |= bit
	}
	f.choices++
	f.index, f.choiceEnds = 0, false
}

// hasOnlyRole reports whether the chunk of a chat has the role, has no output, and does not end its
// choice.
func (f *facts) hasOnlyRole() bool {
	return f.hasRole && f.textBytes == 0 && !f.hasDeltaItem && !f.anyEnds
}

// hasNoChoice reports whether the chunk's list of choices is empty, as in the chunk with the usage.
func (f *facts) hasNoChoice() bool { return f.hasChoices && f.choices == 0 }

// isEmpty reports whether a value is one that the Python SDKs treat as absent. Servers that write
// all fields of a struct send such values.
func isEmpty(v jsonwalk.Value) bool {
	switch v.Kind {
	case jsonwalk.String:
		return len(v.Text) == 0
	case jsonwalk.Literal:
		return string(v.Text) == "null" || string(v.Text) == "false" || string(v.Text) == "0"
	}
	return len(v.Text) >= 2 && len(v.Text) < jsonwalk.MaxText && len(bytes.TrimSpace(v.Text[1:len(v.Text)-1])) == 0
}

// hasOnlyEmptyValues reports whether a value is an object such as {"code": 0, "message": null}: a
// struct with nothing set.
func hasOnlyEmptyValues(v jsonwalk.Value) bool {
	if v.Kind != jsonwalk.Nested || v.Text[0] != '{' {
		return false
	}
	var walker jsonwalk.Walker
	walker.Reset(valuesShape)
	areEmpty := true
	walker.Feed(v.Text, func(inner jsonwalk.Value) { areEmpty = areEmpty && isEmpty(inner) })
	return areEmpty && walker.IsWhole()
}

// maxNumber is more tokens than any prompt has, and more nanoseconds than a prefill takes.
const maxNumber = 1e12

// number returns a value that may be a count or a time.
func number(v jsonwalk.Value) (n float64, ok bool) {
	if v.Kind != jsonwalk.Literal || v.Text[0] < '0' || v.Text[0] > '9' {
		return 0, false
	}
	if whole, length := leadingDigits(v.Text); length == len(v.Text) {
		return float64(whole), true
	}
	n, err := strconv.ParseFloat(string(v.Text), 64)
	if err != nil || n >= maxNumber {
		return 0, false
	}
	return n, true
}

// leadingDigits reads the digits with which b begins, as far as they stay below maxNumber.
func leadingDigits(b []byte) (n int64, length int) {
	for length < len(b) && b[length] >= '0' && b[length] <= '9' && n < maxNumber/10 {
		n = 10*n + int64(b[length]-'0')
		length++
	}
	return n, length
}

// wholeNumber is 0 for a value that is not a count.
func wholeNumber(v jsonwalk.Value) int64 {
	n, _ := number(v)
	return int64(n)
}

// Defect says why the client must not get a response, although it has a success status.
type Defect uint8

// The defects.
const (
	NoDefect Defect = iota
	// NotJSON is a body such as a web page, an empty one, or truncated JSON.
	NotJSON
	// OnlyError is a body that has an error in place of a response. Scanner.ErrorText and
	// Scanner.Cause say which.
	OnlyError
	// NoResult is an empty object, or a notice in place of a response, such as {"message":
	// "Unauthorized"}.
	NoResult
	// OtherModel was generated by another model of the fleet.
	OtherModel
	// TruncatedPrompt is a response to only a part of the prompt, as its usage proves.
	TruncatedPrompt
	// Compressed has a coding such as Brotli, although none was requested. It hides usage and
	// errors.
	Compressed
)

var defectTexts = [...]string{
	NotJSON: "a body that is not complete JSON", OnlyError: "an error with a success status",
	NoResult: "JSON that is not a response of this API", OtherModel: "another model's response",
	TruncatedPrompt: "a response to a truncated prompt", Compressed: "a compressed body that was not requested",
}

// String says what the backend has sent, without quoting the backend.
func (d Defect) String() string { return defectTexts[d] }

func (w *Scanner) markDefect(d Defect) {
	if w.Defect == NoDefect {
		w.Defect = d
		w.suspend()
	}
}

// Engine knows the names of the models at the backend that responds.
type Engine interface {
	// IsOtherModel reports whether a response that names one model can't be from the model that was
	// asked for.
	IsOtherModel(asked, answered string) bool
}

// checkModel checks the first model name in a response, as a JSON string has it.
func (w *Scanner) checkModel(name []byte) {
	asked := w.askedModel
	w.askedModel = ""
	if asked == "" || asked == string(name) || w.begun {
		return
	}
	if w.engine.IsOtherModel(asked, unquote(name)) {
		w.markDefect(OtherModel)
	}
}

func unquote(content []byte) string {
	if bytes.IndexByte(content, '\\') < 0 {
		return string(content)
	}
	var text string
	// A malformed name matches no model.
	_ = json.Unmarshal(slices.Concat([]byte(`"`), content, []byte(`"`)), &text)
	return text
}
