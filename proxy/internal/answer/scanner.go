// Package answer reads an engine's answer as it passes: its first output, its errors, its end and its
// token counts. A Scanner is fed the pieces; a Reader pulls them from a response.
package answer

import (
	"bytes"
	"cmp"
	"encoding/json"
	"net/http"
	"slices"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/dialect"
)

// maxLine bounds the bytes that the scanner keeps. Of a longer line of a stream it reads only the usage.
const maxLine = 256 << 10

// maxErrorText bounds the bytes that the scanner keeps of an error event.
const maxErrorText = 4 << 10

// Scanner inspects an answer as it passes, without delaying or changing it. It finds error
// events, the first output, the end, the token counts, and the id of a stored response.
type Scanner struct {
	Success      bool  // the status is 2xx
	PrefillUsage Usage // what a vLLM prefill engine reported, if the request was split

	style       apierror.Style
	Events      bool // a stream of events, else one JSON value
	jsonLines   bool // each line is an event, a JSON value
	Native      bool // usage stands under an engine's own names
	compressed  bool // encoded: can't be read
	knownEvents bool // which events carry output, and which one is the last
	hasText     bool // see API.HasText
	// WantsStatus makes it read the status of a response that is not streamed.
	WantsStatus bool
	// DecodeLeg makes the chunk that opens a chat no output: vLLM sends it even if the transfer
	// has failed, and the error behind it.
	DecodeLeg bool
	// OnResponseID is called with the id of a stored response; may be nil.
	OnResponseID func(id string)

	streamEnd
	apierror.Position
	sawOutput  bool          // the first output of a stream went by
	onlyRoles  bool          // but all of it were chunks with only the role
	Failed     bool          // an error event went by
	Cause      backend.Cause // what it says
	ErrorText  []byte        // its error object, cut to maxErrorText
	aborted    bool          // that error ends one answer, and the others of a batch go on
	sawLast    bool          // the last event of a stream went by
	cutInEvent bool          // the stream has ended inside an event
	Chunks     int64         // pieces of a stream so far, of about a token each

	midEvent    bool   // the bytes so far end inside an event
	partialLine []byte // an event line whose end has not come yet
	overlong    bool   // the line exceeds maxLine: scan it to its end
	prelude     bool   // the event that is being read carries no output
	named       bool   // the event that is being read has a name
	ending      bool   // the event that is being read is the last one
	scan        usageScanner
	nativeUsage nativeUsage
	output      outputEstimate // of a stream
	body        textWalker     // of an answer that is not streamed
	usageText   []byte         // what usage is read from
	reported    Usage          // what was read already
}

// Feed takes the next bytes of the answer. They are not kept.
func (w *Scanner) Feed(b []byte) {
	if w.compressed || !w.knownEvents {
		w.sawOutput = true
	}
	if w.compressed {
		return
	}
	if w.style == apierror.Responses && w.ResponseID == "" {
		if w.ResponseID = findResponseID(b); w.ResponseID != "" && w.OnResponseID != nil {
			w.OnResponseID(w.ResponseID)
		}
	}
	if !w.Events {
		w.feedUsage(b)
		w.walkBody(b)
		return
	}
	for len(b) > 0 {
		end := bytes.IndexByte(b, '\n')
		if end < 0 {
			w.bufferLine(b)
			w.midEvent = true
			return
		}
		w.endLine(b[:end])
		b = b[end+1:]
	}
}

// endStream takes the last line, which may lack its line feed. A second call does nothing.
func (w *Scanner) endStream() {
	known := w.knownEvents || w.Native || w.style == apierror.Responses
	switch {
	case w.overlong || !isWholeLine(w.partialLine):
		w.cutInEvent = known && !w.sawLast
	case len(w.partialLine) > 0:
		w.scanLine(w.partialLine)
	}
	w.partialLine = nil
}

// End takes the end of the answer.
func (w *Scanner) End() {
	w.endStream()
	if u := w.scan.end(); u.Prompt > 0 {
		w.mergeUsage(u)
	}
}

func (w *Scanner) bufferLine(b []byte) {
	if w.overlong = w.overlong || len(w.partialLine)+len(b) > maxLine; w.overlong {
		w.feedUsage(w.partialLine)
		w.feedUsage(b)
		w.partialLine, w.sawOutput = nil, w.sawOutput || !w.prelude
		w.onlyRoles = false
		return
	}
	w.partialLine = append(w.partialLine, b...)
}

func (w *Scanner) endLine(b []byte) {
	if w.overlong || len(w.partialLine) > 0 {
		w.bufferLine(b)
		b = w.partialLine
	}
	if w.overlong { // unread, so it may be the last unless its name or its API says otherwise
		w.complete = w.complete || w.ending || !w.named && (w.Native || w.style != apierror.OpenAI)
	} else {
		w.scanLine(b)
	}
	w.midEvent = !w.jsonLines && (w.overlong || len(bytes.TrimSpace(b)) > 0)
	w.partialLine, w.overlong = w.partialLine[:0], false
}

// scanLine reads one line of a stream of events.
func (w *Scanner) scanLine(b []byte) {
	if w.jsonLines {
		w.scanData(bytes.TrimSpace(b))
	} else if data, ok := bytes.CutPrefix(b, []byte("data:")); ok {
		w.scanData(bytes.TrimSpace(data))
	} else if name, ok := bytes.CutPrefix(b, []byte("event:")); ok {
		w.scanEventName(string(bytes.TrimSpace(name)))
	} else if bytes.HasPrefix(b, []byte("error:")) { // llama.cpp's
		w.scanError(b)
	} else if len(b) < 2 { // the empty line behind an event
		w.prelude, w.named = false, false
		w.sawLast = w.sawLast || w.ending
	}
}

func (w *Scanner) scanEventName(name string) {
	w.named = true
	switch name {
	case "error", "response.failed": // its data says whether the request can move on
		w.Failed, w.ending = true, true
	case "ping", "message_start", "response.created", "response.in_progress", "response.queued":
		w.prelude = true
	default:
		w.ending = w.ending || slices.Contains(lastEvents, name)
		w.sawOutput = true
	}
}

// preludes are how events that carry no output name themselves in their data. Engines send
// them before they have computed anything.
var preludes = [][]byte{
	[]byte(`"type":"response.created"`), []byte(`"type":"response.in_progress"`), []byte(`"type":"response.queued"`),
	[]byte(`"type": "response.created"`), []byte(`"type": "response.in_progress"`), []byte(`"type": "response.queued"`),
}

// isPrelude reports whether the data of an event is no output. Most engines name the event on a
// line before.
func (w *Scanner) isPrelude(b []byte) bool {
	if w.DecodeLeg && w.Chunks == 0 && w.style == apierror.OpenAI {
		return bytes.Contains(b, []byte(`"content":""`))
	}
	if w.prelude || w.style != apierror.Responses {
		return w.prelude
	}
	return slices.ContainsFunc(preludes, func(p []byte) bool { return bytes.Contains(b, p) })
}

// nativeEndMarkers identify the last event of engines' own streams: Ollama's, llama.cpp's, TGI's.
var nativeEndMarkers = [][]byte{[]byte(`"done":true`), []byte(`"stop":true`), []byte(`"generated_text":"`)}

// Engines begin an error event's data in one of these ways; the answer's own
// Chunks begin with their id, or with their type.
var errorPrefixes = [][]byte{
	[]byte(`{"error"`), []byte(`{"object":"error"`), []byte(`{"object": "error"`),
	[]byte(`{"type":"error"`), []byte(`{"type": "error"`),
}

func (w *Scanner) scanData(b []byte) {
	if string(b) == "[DONE]" {
		w.complete, w.sawLast, w.sawOutput = true, true, true
		w.onlyRoles = false
		return
	}
	if w.onlyRoles || !w.sawOutput {
		w.onlyRoles = w.style == apierror.OpenAI && hasOnlyRole(b)
	}
	w.sawOutput = w.sawOutput || !w.isPrelude(b)
	w.Chunks++
	if w.hasText {
		w.output.add(b, w.style)
	}
	if w.style == apierror.Responses {
		w.NextSequence = max(w.NextSequence, numberAfter(b, []byte(`"sequence_number":`), 0)) + 1
	}
	if w.Failed && w.named || slices.ContainsFunc(errorPrefixes, func(p []byte) bool { return bytes.HasPrefix(b, p) }) {
		w.scanError(b)
		if w.style != apierror.Responses { // response.failed may have usage
			return
		}
	}
	w.scanForEnd(b)
	if w.Native {
		w.sawLast = slices.ContainsFunc(nativeEndMarkers, func(p []byte) bool { return bytes.Contains(b, p) })
		w.scanAbort(b)
	}
	w.scanUsage(b)
}

// scanAbort notices an error that an engine's own API sends as the end of an answer.
func (w *Scanner) scanAbort(b []byte) {
	if !w.complete || w.Failed {
		return
	}
	w.Cause, w.aborted = dialect.ParseAbort(b)
	w.Failed = w.aborted
}

// scanForEnd notes whether the stream may end behind an event with this data.
func (w *Scanner) scanForEnd(b []byte) {
	switch {
	case w.ending, w.Failed:
		w.complete = true
	case w.Native:
		w.scanNative(b)
	case w.style != apierror.OpenAI && w.named:
		w.complete = false
	case w.style != apierror.OpenAI:
		w.scanUnnamed(b)
	case w.knownEvents:
		w.scanChoice(b)
	}
}

// scanError reads the data of an error event, or of one behind it. It looks at the error object only,
// since response.failed repeats the request's instructions.
func (w *Scanner) scanError(b []byte) {
	w.Failed, w.sawOutput, w.complete = true, true, true
	if value := valueOf(b, `"error"`); len(value) > 0 && value[0] == '{' {
		var object json.RawMessage
		_ = json.NewDecoder(bytes.NewReader(value)).Decode(&object) // a malformed one tells no cause
		b = object
	}
	if w.ErrorText == nil {
		w.ErrorText = bytes.Clone(b[:min(len(b), maxErrorText)])
	}
	status := int(numberAfter(b, []byte(`"code"`), 0))
	if status/100 == 4 && status != http.StatusTooManyRequests {
		status = http.StatusBadRequest // the engine has accepted the path, the key and the model
	}
	w.Cause = cmp.Or(w.Cause, dialect.ParseEventCause(status, b))
}

// mergeUsage takes what one of several reports says.
func (w *Scanner) mergeUsage(u Usage) {
	if w.reported == (Usage{}) {
		w.reported = u
		return
	}
	w.reported.merge(u)
}

// findResponseID finds the id of a stored response in the beginning of an answer.
func findResponseID(b []byte) string {
	for _, key := range [][]byte{[]byte(`"id":"resp_`), []byte(`"id": "resp_`)} {
		at := bytes.Index(b, key)
		if at < 0 {
			continue
		}
		id := b[at+len(key)-len("resp_"):]
		if end := bytes.IndexByte(id, '"'); end > 0 && end <= 128 {
			return string(id[:end])
		}
	}
	return ""
}
