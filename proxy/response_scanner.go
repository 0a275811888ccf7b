package proxy

import (
	"bytes"
	"net/http"
	"slices"

	"kvca/proxy/backend"
)

// maxLine bounds the bytes that the scanner keeps. Of a longer line of a stream it reads only the usage.
const maxLine = 256 << 10

// responseScanner inspects an answer as it passes, without delaying or changing it. It finds error
// events, the first output, the end, the token counts, and the id of a stored response.
type responseScanner struct {
	style       apiStyle
	events      bool // a stream of events, else one JSON value
	jsonLines   bool // each line is an event, a JSON value
	native      bool // usage stands under an engine's own names
	compressed  bool // encoded: can't be read
	knownEvents bool // which events carry output, and which one is the last
	// decodeLeg makes the event that opens a message no output: vLLM sends it even if the transfer
	// has failed, and the error behind it.
	decodeLeg bool
	// onResponseID is called with the id of a stored response; may be nil.
	onResponseID func(id string)

	sawOutput    bool   // the first output of a stream went by
	failed       bool   // an error event went by
	queueFull    bool   // it says that the engine has too much work
	sawLast      bool   // the last event of a stream went by
	complete     bool   // as far as is known, the stream may end here
	responseID   string // of the Responses API
	nextSequence int64  // the sequence number of its next event
	chunks       int64  // pieces of a stream so far, of about a token each

	partialLine []byte // an event line whose end has not come yet
	overlong    bool   // the line exceeds maxLine: scan it to its end
	prelude     bool   // the event that is being read carries no output
	ending      bool   // the event that is being read is the last one
	scan        usageScanner
	nativeUsage nativeUsage
	usageText   []byte // what usage is read from
	reported    usage  // what was read already
}

// feed takes the next bytes of the answer. They are not kept.
func (w *responseScanner) feed(b []byte) {
	if w.compressed || !w.knownEvents {
		w.sawOutput = true
	}
	if w.compressed {
		return
	}
	if w.style == responsesStyle && w.responseID == "" {
		if w.responseID = findResponseID(b); w.responseID != "" && w.onResponseID != nil {
			w.onResponseID(w.responseID)
		}
	}
	if !w.events {
		w.feedUsage(b)
		return
	}
	for len(b) > 0 {
		end := bytes.IndexByte(b, '\n')
		if end < 0 {
			w.bufferLine(b)
			return
		}
		w.endLine(b[:end])
		b = b[end+1:]
	}
}

// end takes the last line, which may lack its line feed.
func (w *responseScanner) end() {
	if len(w.partialLine) > 0 && !w.overlong {
		w.scanLine(w.partialLine)
	}
	if u := w.scan.end(); u.prompt > 0 {
		w.mergeUsage(u)
	}
	w.partialLine = nil
}

func (w *responseScanner) bufferLine(b []byte) {
	if w.overlong = w.overlong || len(w.partialLine)+len(b) > maxLine; w.overlong {
		w.feedUsage(w.partialLine)
		w.feedUsage(b)
		w.partialLine, w.sawOutput = nil, w.sawOutput || !w.prelude
		return
	}
	w.partialLine = append(w.partialLine, b...)
}

func (w *responseScanner) endLine(b []byte) {
	if w.overlong || len(w.partialLine) > 0 {
		w.bufferLine(b)
		b = w.partialLine
	}
	if !w.overlong {
		w.scanLine(b)
	}
	w.partialLine, w.overlong = w.partialLine[:0], false
}

// scanLine reads one line of a stream of events.
func (w *responseScanner) scanLine(b []byte) {
	if w.jsonLines {
		w.scanData(bytes.TrimSpace(b))
	} else if data, ok := bytes.CutPrefix(b, []byte("data:")); ok {
		w.scanData(bytes.TrimSpace(data))
	} else if name, ok := bytes.CutPrefix(b, []byte("event:")); ok {
		w.scanEventName(string(bytes.TrimSpace(name)))
	} else if bytes.HasPrefix(b, []byte("error:")) { // llama.cpp's
		w.failed, w.sawOutput = true, true
	} else if len(b) < 2 { // the empty line behind an event
		w.prelude, w.sawLast = false, w.sawLast || w.ending
	}
}

func (w *responseScanner) scanEventName(name string) {
	switch name {
	case "error", "response.failed":
		w.failed, w.complete, w.ending = true, true, true
	case "message_stop", "response.completed", "response.incomplete":
		w.complete, w.ending = true, true
	case "message_start":
		if w.prelude = w.decodeLeg; w.prelude {
			return
		}
	case "ping", "response.created", "response.in_progress", "response.queued":
		w.prelude = true
		return
	}
	w.sawOutput = true
}

// preludes are how events that carry no output name themselves in their data. Engines send
// them before they have computed anything.
var preludes = [][]byte{
	[]byte(`"type":"response.created"`), []byte(`"type":"response.in_progress"`), []byte(`"type":"response.queued"`),
	[]byte(`"type": "response.created"`), []byte(`"type": "response.in_progress"`), []byte(`"type": "response.queued"`),
}

// isPrelude reports whether the data of an event is no output. Most engines name the event on a
// line before.
func (w *responseScanner) isPrelude(b []byte) bool {
	if w.decodeLeg && w.chunks == 0 && w.style == openAIStyle {
		return bytes.Contains(b, []byte(`"content":""`))
	}
	if w.prelude || w.style != responsesStyle {
		return w.prelude
	}
	return slices.ContainsFunc(preludes, func(p []byte) bool { return bytes.Contains(b, p) })
}

// nativeEndMarkers identify the last event of engines' own streams: Ollama's, llama.cpp's, TGI's.
var nativeEndMarkers = [][]byte{[]byte(`"done":true`), []byte(`"stop":true`), []byte(`"generated_text":"`)}

// Engines begin an error event's data in one of these ways; the answer's own
// chunks begin with their id, or with their type.
var errorPrefixes = [][]byte{
	[]byte(`{"error"`), []byte(`{"object":"error"`), []byte(`{"object": "error"`),
	[]byte(`{"type":"error"`), []byte(`{"type": "error"`),
}

func (w *responseScanner) scanData(b []byte) {
	if string(b) == "[DONE]" {
		w.complete, w.sawLast, w.sawOutput = true, true, true
		return
	}
	w.sawOutput = w.sawOutput || !w.isPrelude(b)
	w.chunks++
	if w.style == responsesStyle {
		w.nextSequence = max(w.nextSequence, numberAfter(b, []byte(`"sequence_number":`), 0)) + 1
		w.queueFull = w.failed && w.meansFullQueue(b)
	}
	for _, prefix := range errorPrefixes {
		if bytes.HasPrefix(b, prefix) {
			w.failed, w.queueFull = true, w.meansFullQueue(b)
			return
		}
	}
	if w.native {
		w.complete = true // how their streams end differs, so that only an error tells
		w.sawLast = slices.ContainsFunc(nativeEndMarkers, func(p []byte) bool { return bytes.Contains(b, p) })
	}
	w.scanUsage(b)
}

// meansFullQueue reports whether the data of an error event means a full queue. It looks at the
// error object only, since response.failed repeats the request's instructions.
func (w *responseScanner) meansFullQueue(b []byte) bool {
	b = b[max(bytes.Index(b, []byte(`"error":`)), 0):]
	b, _, _ = bytes.Cut(b, []byte("}"))
	code := numberAfter(b, []byte(`"code"`), http.StatusServiceUnavailable) // not all APIs have a number
	return (code == http.StatusServiceUnavailable || code == http.StatusTooManyRequests) && backend.MeansFullQueue(b)
}

// mergeUsage takes what one of several reports says.
func (w *responseScanner) mergeUsage(u usage) {
	if w.reported == (usage{}) {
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
