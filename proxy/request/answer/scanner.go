// Package answer reads an engine's response as it passes: its first output, its errors, its end and
// its token counts. A Scanner is fed the pieces. A Reader pulls them from a response.
//
// An engine repeats parts of the request, such as its metadata and tools, and a client may put any
// JSON there. So a response is read only by its structure: shapes.go says where each API has its
// own fields, and those become the facts of one event or one non-streaming response. Everything
// else follows from the facts.
package answer

import (
	"bytes"
	"cmp"
	"math"
	"net/http"
	"time"

	"kvca/internal/jsonwalk"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/request/apierror"
)

// maxLine bounds the bytes that the scanner keeps. A longer line of a stream is passed on while it
// is read.
const maxLine = 256 << 10

// maxErrorText bounds the bytes that the scanner keeps of an error event.
const maxErrorText = jsonwalk.MaxText

// Scanner inspects a response as it passes, without changing it. It finds error events, aborts, the
// first output, the end, the token counts, and the id of a stored response.
//
// A stream may start with preludes: events such as response.created, which engines send before they
// compute anything. The stream has opened with the first other event, and has begun with the first
// one that has output. An abort is a response that the engine ends early, but without an error.
// style says which API the response has, and signs says what is special about its engine.
//
// Feed takes each piece, and End follows the last. The embedded streamEnd has complete, which says
// that the stream may end here without being cut short. The embedded withholding has guarded, and
// counts the bytes that the client must not get yet.
type Scanner struct {
	Success      bool  // the status is 2xx
	PrefillUsage Usage // what a vLLM prefill engine reported, if there was one

	style apierror.Style
	signs dialect.Signs
	// Events says that the response is a stream of events, and not one JSON value. It is only an
	// expectation until the first text arrives.
	Events      bool
	jsonLines   bool // each line is an event, a JSON value
	Native      bool // usage is under an engine's own names
	compressed  bool // the body is compressed, and can't be read
	knownEvents bool // the events with output and the last event are known
	hasText     bool // see API.HasText
	hidesUsage  bool // see API.HidesUsage
	hasAnyID    bool // see API.HasAnyID
	filter      usageFilter
	detector    framingDetector
	engine      Engine
	askedModel  string // "" once the model has been checked, or if none is to be
	// WantsStatus says that the client asks for a response's status, so a cancelled response is not
	// an abort.
	WantsStatus bool
	// OnResponseID is called with the id of a stored response; may be nil.
	OnResponseID func(id string)
	// ProvesTruncation is called with the engine's count of prompt tokens, and may be nil. If it
	// returns true, the response has the defect TruncatedPrompt.
	ProvesTruncation func(promptTokens int64) bool

	streamEnd
	withholding
	apierror.Position
	opened bool // an event other than a prelude has passed
	// hadProgress says that an event has reported the progress of the prefill, which the client
	// waits for.
	hadProgress bool
	begun       bool          // a stream's first output has passed, before any error
	Failed      bool          // an error event has passed
	Cause       dialect.Cause // the error's cause
	ErrorText   []byte        // its error object, truncated to maxErrorText
	batchGoesOn bool          // that error ends one item of a batch; the others continue
	Aborted     bool          // the engine has ended the response early, cleanly
	sawLast     bool          // the last event of a stream has passed
	cutInEvent  bool          // the stream has ended inside an event
	Defect      Defect
	Chunks      int64 // pieces of a stream so far

	scanned    int64  // bytes of a stream so far
	lineStart  int64  // the offset of the current line
	dataStart  int64  // the offset of the current event's first line of data
	afterCR    bool   // the last piece ended with a CR, so skip a following LF
	dataGoesOn bool   // the event's data so far is an incomplete JSON value
	data       []byte // those lines, truncated to maxLine

	midEvent    bool      // the complete lines so far end inside an event
	partialLine []byte    // an event line whose end has not come yet
	overlong    bool      // the line exceeds maxLine
	longData    bool      // and it has an event's data
	named       bool      // the event that is being read has a name
	nameKind    eventKind // what that name says
	awaitsData  bool      // the name is its last line so far
	ending      bool      // the event that is being read is the last one
	ended       bool      // End or Abandon has run

	shape          *shape
	walker         jsonwalk.Walker
	facts          facts  // of the latest event, or of a non-streaming response so far
	piece          []byte // what the walker is reading
	reported       Usage  // by usage objects
	reportedTotal  int64  // by the latest of them
	audio          time.Duration
	countedPrompt  int64 // see CountedPrompt
	hadCacheCounts bool  // an earlier usage had cached tokens outside input_tokens
	batch          batchUsage
	choices        ChoiceUsage
	output         outputSize // of a stream
	body           wholeBody
	pattern        eventPattern
	sample         textSample
}

// Feed scans the next bytes of the response. They are not kept.
func (w *Scanner) Feed(b []byte) {
	switch {
	case w.compressed:
	case w.detector.isDone:
		w.feedText(b)
	default:
		w.feedText(w.readStart(b, false))
	}
	if w.Events && !w.guarded { // it is unknown which events carry output
		w.markOutput()
	}
}

func (w *Scanner) feedText(b []byte) {
	switch {
	case len(b) == 0:
	case w.Events:
		w.feedLines(b)
	default:
		w.feedBody(b)
	}
}

// markOutput records an event with output. What follows an error or an abort is not output.
func (w *Scanner) markOutput() {
	if !w.Failed && !w.suspended {
		w.opened, w.begun = true, true
	}
}

// endStream scans the last line, which may lack its line feed. A broken one stays withheld.
func (w *Scanner) endStream() {
	line := w.partialLine
	w.partialLine = nil
	isKnown := w.knownEvents || w.Native || w.style == apierror.Responses
	if w.overlong || !w.dataGoesOn && !isWholeLine(line) {
		w.cutInEvent = isKnown && !w.sawLast
	} else if len(line) > 0 {
		w.scanLine(line)
		w.midEvent = true
	}
	if w.dataGoesOn {
		w.cutInEvent = isKnown && !w.sawLast
	}
	if !w.cutInEvent && (!w.awaitsData || w.sawLast) {
		w.passLines()
	}
}

// End handles the regular end of the response. It does nothing after another End, or after Abandon.
func (w *Scanner) End() {
	w.endStart()
	if !w.ended && !w.Events {
		w.endBody()
		w.ended = true
	}
	w.Abandon()
}

// Abandon records the counts of a response that is not read further, and does not judge its body.
// It does nothing after End.
func (w *Scanner) Abandon() {
	switch {
	case w.ended:
	case w.Events:
		w.endStream()
	default:
		w.takeCounts()
	}
	w.ended = true
}

func (w *Scanner) bufferLine(b []byte) {
	if !w.overlong {
		w.partialLine = append(w.partialLine, b...)
		if len(w.partialLine) <= maxLine {
			return
		}
		w.overlong = true
		b, w.longData = w.dataOf(w.partialLine)
		w.partialLine = nil
		if !w.dataGoesOn {
			w.dataStart = w.lineStart
			w.beginJSON()
		}
	}
	if w.longData { // vLLM joins the tokens of a slow reader into one event
		w.readJSON(b)
	}
	if w.facts.showsAbort {
		w.markAborted()
	}
	w.midEvent, w.awaitsData = true, false
	if w.eventKind() != preludeKind {
		w.markOutput()
	}
	w.passLines()
}

func (w *Scanner) endLine(b []byte) {
	if w.overlong || len(w.partialLine) > 0 {
		w.bufferLine(b)
		b = w.partialLine
	}
	if !w.overlong {
		w.scanLine(b)
	} else if w.longData {
		w.endDataLine(nil)
	}
	w.lineStart = w.scanned
	w.midEvent = !w.jsonLines && (w.overlong || len(bytes.TrimSpace(b)) > 0)
	w.partialLine, w.overlong = w.partialLine[:0], false
	if !w.awaitsData && (!w.dataGoesOn || w.withheld > maxLine) {
		w.passLines()
	}
}

// dataOf returns an event's data, if the line has that.
func (w *Scanner) dataOf(line []byte) (data []byte, ok bool) {
	if w.jsonLines {
		return line, true
	}
	return bytes.CutPrefix(line, []byte("data:"))
}

// scanLine reads one line of a stream of events.
func (w *Scanner) scanLine(b []byte) {
	w.awaitsData = false
	if data, ok := w.dataOf(b); ok {
		w.scanData(bytes.TrimSpace(data))
	} else if name, ok := bytes.CutPrefix(b, []byte("event:")); ok {
		w.scanEventName(bytes.TrimSpace(name))
	} else if text, ok := bytes.CutPrefix(b, []byte("error:")); ok { // llama.cpp's
		w.takeError(bytes.TrimSpace(text))
	} else if len(b) < 2 { // the empty line after an event
		w.endData()
		w.filter.endEvent(w.lineStart, w.scanned)
		w.named = false
		w.sawLast = w.sawLast || w.ending
	}
}

func (w *Scanner) scanEventName(name []byte) {
	w.named, w.awaitsData = true, true
	w.nameKind = kindOf(name)
	w.Failed = w.Failed || w.nameKind == errorKind // its data decides about a retry
	w.ending = w.ending || w.nameKind == errorKind || w.nameKind == lastKind
}

// eventKind is the kind of the current event. Most engines name it on a line before its data.
func (w *Scanner) eventKind() eventKind {
	if w.named && w.nameKind != otherKind {
		return w.nameKind
	}
	return w.facts.kind
}

func (w *Scanner) scanData(b []byte) {
	if string(b) == "[DONE]" {
		w.endData()
		w.complete, w.sawLast = true, true
		if !w.begun && !w.Failed {
			w.markAborted()
		}
		return
	}
	if w.dataGoesOn {
		w.readJSON(b)
		w.endDataLine(b)
		return
	}
	if len(b) == 0 && !w.named { // a keep-alive
		return
	}
	w.dataStart = w.lineStart
	if text, ok := w.pattern.match(b, &w.facts); ok {
		w.sample.add(text)
		w.takeEvent(b)
		return
	}
	w.beginJSON()
	w.readJSON(b)
	if w.walker.IsWhole() {
		w.pattern.set(b)
	}
	w.endDataLine(b)
}

// endDataLine handles the end of a line of data that the walker has read. b is nil if the line was
// too long to keep.
//
// An event may spread its JSON over several data lines.
func (w *Scanner) endDataLine(b []byte) {
	isComplete := w.endsEvent(&w.walker)
	if isComplete && !w.dataGoesOn {
		w.takeEvent(b)
		return
	}
	w.dataGoesOn = true
	w.data = append(w.data, b[:min(len(b), maxLine-len(w.data))]...)
	if isComplete {
		w.endData()
		return
	}
	w.readJSON([]byte("\n"))
}

// endData processes an event of several data lines, if one is being read.
func (w *Scanner) endData() {
	if w.dataGoesOn {
		w.dataGoesOn = false
		w.takeEvent(w.data)
		w.data = w.data[:0]
	}
}

// takeEvent applies the facts of an event. data is nil if the event was too long to keep.
func (w *Scanner) takeEvent(data []byte) {
	f := &w.facts
	w.Chunks++
	if w.hasText {
		w.output.add(f.textBytes)
	}
	w.takeCounts()
	if w.Failed && w.named || f.isError {
		w.takeError(w.errorTextOf(data))
		return
	}
	w.takeEnd()
	if w.Native {
		w.sawLast = f.isLast
		w.takeNativeAbort(data)
	}
	if w.style == apierror.Responses {
		w.NextSequence = max(w.NextSequence, f.sequence) + 1
	}
	if !w.begun {
		w.takeOpening()
	}
}

// takeOpening handles an event that may be the first output. vLLM sends a chat's role even if the
// request has been aborted or its KV cache transfer has failed. Other engines send the role before
// they have computed the prompt.
func (w *Scanner) takeOpening() {
	f := &w.facts
	w.hadProgress = w.hadProgress || w.signs.ReportsProgress && f.hasProgress
	switch {
	case w.eventKind() == preludeKind:
	case w.style != apierror.OpenAI:
		w.markOutput()
	case f.hasOnlyRole():
		w.opened = true
	case !f.hasNoChoice():
		w.markOutput()
	}
}

// takeNativeAbort notices an abort at an engine's native API. One that has a status is an error.
func (w *Scanner) takeNativeAbort(data []byte) {
	if !w.complete || w.Failed || !w.facts.showsAbort {
		return
	}
	cause, message, failed := dialect.ParseAbort(data)
	if !failed {
		w.markAborted()
		return
	}
	w.Failed, w.Cause = true, cause
	w.ErrorText = message[:min(len(message), maxErrorText)]
	w.batchGoesOn = w.facts.hasIndex
	if !w.batchGoesOn || !w.begun {
		w.suspend()
	}
}

// takeEnd notes whether the stream may end after the current event, and whether that is an abort.
func (w *Scanner) takeEnd() {
	f, aborted := &w.facts, false
	switch {
	case w.ending, w.Failed:
		w.complete = true
		aborted = w.style == apierror.Responses && !w.begun && !w.Failed && f.counts.output(0) == 0
	case w.Native: // an unknown event may be the last
		w.complete = !f.goesOn
	case w.style != apierror.OpenAI && w.named:
		w.complete = false
		aborted = w.nameKind == reasonKind && (f.hasNullStopReason || !w.begun && f.counts.output(-1) == 0)
	case w.style != apierror.OpenAI:
		w.complete = w.complete || f.kind == lastKind
	case w.knownEvents:
		w.takeChoices(f)
		aborted = f.showsAbort
		if f.hasFailureReason {
			w.takeFailureReason()
		}
	}
	if aborted {
		w.markAborted()
	}
}

// errorTextOf returns the part of an error's JSON that is the engine's own. response.failed repeats
// the request beside its error object.
func (w *Scanner) errorTextOf(data []byte) []byte {
	if f := &w.facts; f.errorObject != nil || f.hasResponse {
		return f.errorObject
	}
	return data
}

// takeError records the text of an error event, or of one after it.
func (w *Scanner) takeError(text []byte) {
	w.Failed, w.complete = true, true
	if !w.overlong { // most of an overlong event has already been sent
		w.suspend()
	}
	if w.ErrorText == nil {
		w.ErrorText = bytes.Clone(text[:min(len(text), maxErrorText)])
	}
	w.Cause = cmp.Or(w.Cause, causeOf(text))
}

// causeOf returns the cause of an error that has come with the status 200.
func causeOf(text []byte) dialect.Cause {
	var status int
	var walker jsonwalk.Walker
	walker.Reset(errorShape)
	walker.Feed(text, func(code jsonwalk.Value) { status = int(wholeNumber(code)) })
	if status/100 == 4 && status != http.StatusTooManyRequests {
		status = http.StatusBadRequest // the engine has accepted the path, the key and the model
	}
	return dialect.ParseEventCause(status, text)
}

// vLLM and SGLang end an aborted response cleanly, whether the abort was asked for or the engine
// stops:
//
//   - chats, completions and token ids: the finish_reason is "abort"
//   - messages: there is no stop_reason
//   - responses: the status is "cancelled". vLLM says that only for some models, and else
//     "completed".
//   - SGLang's /generate: the finish_reason has the type "abort"
//   - any of them, if it still waited in the engine: it ends without a single token

// markAborted records the first sign of an abort. Further ones have the same cause.
func (w *Scanner) markAborted() {
	if !w.Aborted && w.guarded && !w.signs.NeverAborts {
		w.Aborted = true
		w.suspend()
	}
}

// takeFailureReason handles a finish_reason that means an error. An engine that fails a request
// before its first token, and does not say why, has usually had no capacity for it.
func (w *Scanner) takeFailureReason() {
	w.Failed, w.complete = true, true
	w.ErrorText = []byte(`The finish_reason is "` + w.signs.FailureReason + `".`)
	if !w.opened {
		w.Cause = dialect.QueueFull
	}
	w.suspend()
}

// ResponseStatus is the status of a response of /v1/responses.
type ResponseStatus uint8

// The states of a response.
const (
	// NoStatus says that the body is not a response object.
	NoStatus ResponseStatus = iota
	// Running is queued or in progress.
	Running
	// Completed has its full output, or as much as its limit allows.
	Completed
	// Aborted has failed or was cancelled.
	Aborted
)

// ResponseStatus returns what the response has shown so far. A stream shows a running response
// until its last event.
func (w *Scanner) ResponseStatus() ResponseStatus {
	switch {
	case !w.Success || w.compressed:
		return NoStatus
	case !w.Events:
		return w.facts.status
	case w.Failed:
		return Aborted
	case w.sawLast, w.complete && (w.ending || w.knownEvents):
		return Completed
	}
	return Running
}

var statusByName = map[string]ResponseStatus{
	"queued": Running, "in_progress": Running,
	"completed": Completed, "incomplete": Completed,
	"failed": Aborted, "cancelled": Aborted,
}

// ReportedOutputTokens is the engine's count of what it has generated, 0 if it gave none. Unlike an
// estimate, it also holds for a stream that was resumed halfway.
func (w *Scanner) ReportedOutputTokens() int64 {
	u, _ := w.Usage()
	return u.Completion
}

// withholding keeps an engine's error or abort from the client until the gateway has judged it,
// since the gateway may send its own error in that place. So a line of a stream waits for its line
// feed, and an event's name for its data. No complete event waits. In a non-streaming response, the
// last bytes wait for its end.
type withholding struct {
	// guarded says that the response is a success of a known API. Nothing is withheld from others.
	guarded   bool
	withheld  int  // how many of the last bytes so far
	suspended bool // see Scanner.Suspended
	// passedMidEvent says that the bytes before those end inside an event.
	passedMidEvent bool
}

// Suspended reports whether an error event, an abort or a defect waits to be judged. The client
// gets nothing from there on, unless Resume is called.
func (w *Scanner) Suspended() bool { return w.suspended }

// Resume lets the client have the error event or the abort as the engine has sent it.
func (w *Scanner) Resume() {
	w.suspended = false
	w.passLines()
}

// suspend withholds everything from the current event on.
func (w *Scanner) suspend() { w.suspended = w.guarded }

// passLines releases the complete lines so far, unless the response is suspended.
func (w *Scanner) passLines() {
	if !w.suspended {
		w.withheld = len(w.partialLine)
		w.passedMidEvent = w.midEvent
	}
}

func (w *Scanner) withheldBytes() int {
	switch {
	case w.Defect == Compressed:
		return math.MaxInt32
	case !w.guarded:
		return 0
	}
	return w.withheld
}

// MidEvent reports whether what the client may have so far ends inside an event.
func (w *Scanner) MidEvent() bool { return w.passedMidEvent || !w.guarded && w.withheld > 0 }
