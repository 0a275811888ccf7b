package answer

import (
	"bytes"
	"encoding/json"
	"strings"

	"kvca/internal/jsonwalk"
)

// framing is how a response's body is divided into JSON values.
type framing uint8

const (
	oneValue framing = iota
	serverSentEvents
	jsonLines // Ollama's streams
)

// framingOfType returns the framing that a Content-Type declares.
func framingOfType(contentType string) framing {
	contentType = strings.ToLower(contentType)
	switch {
	case strings.HasPrefix(contentType, "text/event-stream"):
		return serverSentEvents
	case strings.HasPrefix(contentType, "application/x-ndjson"):
		return jsonLines
	}
	return oneValue
}

// byteOrderMark may come before the text of a response.
const byteOrderMark = "\ufeff"

// eventFields are the ways in which a line of a server-sent event can begin. Only llama.cpp uses
// "error:".
var eventFields = []string{"data:", "event:", "id:", "retry:", ":", "error:"}

// framingDetector finds a response's framing from its first bytes.
//
// Clients parse a response in the way that they requested it, and ignore its Content-Type. So a
// server can send events as text/plain or as application/json without anyone noticing, and the
// gateway must read those events too.
type framingDetector struct {
	declared  framing // by the Content-Type
	requested framing // by the client
	isFixed   bool    // the declared framing applies whatever the body has
	isDone    bool
	// start has the first bytes of text while they are too few to decide. It holds at most maxLine
	// and one piece.
	start []byte
}

// expected is the framing to assume until the first bytes arrive.
func (d *framingDetector) expected() framing {
	if d.declared == oneValue && !d.isFixed {
		return d.requested
	}
	return d.declared
}

// detect returns the framing of a body that begins with text. ok is false if more text is needed.
func (d *framingDetector) detect(text []byte, isAll bool) (f framing, ok bool) {
	switch {
	case !isAll && isCutShort(text, byteOrderMark):
		return 0, false
	case d.isFixed, len(text) == 0:
		return d.declared, true
	case text[0] == '{' && d.declared == jsonLines:
		return jsonLines, true
	case text[0] == '{' && d.requested == jsonLines:
		line, _, isWhole := bytes.Cut(text, []byte("\n"))
		if !isWhole && !isAll && len(text) <= maxLine {
			return 0, false
		}
		return framingOfFirstLine(line), true
	case text[0] == '{':
		return oneValue, true
	}
	for _, field := range eventFields {
		if bytes.HasPrefix(text, []byte(field)) {
			return serverSentEvents, true
		}
		if !isAll && isCutShort(text, field) {
			return 0, false
		}
	}
	return d.declared, true
}

// isCutShort reports whether text is the beginning of a longer word.
func isCutShort(text []byte, word string) bool {
	return len(text) < len(word) && string(text) == word[:len(text)]
}

// framingOfFirstLine recognizes Ollama's stream by a first line that announces further ones.
func framingOfFirstLine(line []byte) framing {
	var event struct{ Done *bool }
	if json.Unmarshal(line, &event) == nil && event.Done != nil && !*event.Done {
		return jsonLines
	}
	return oneValue
}

func (w *Scanner) setFraming(f framing) {
	w.Events = f != oneValue
	w.jsonLines = f == jsonLines
}

// readStart reads a piece of a response whose framing is not known yet. It skips white space and a
// byte order mark. Once the framing is known, it returns all text so far.
func (w *Scanner) readStart(b []byte, isAll bool) []byte {
	d := &w.detector
	if len(d.start) > 0 {
		b = append(d.start, b...)
	}
	text := bytes.TrimLeft(b, byteOrderMark+" \t\r\n")
	w.scanned += int64(len(b) - len(text))
	f, ok := d.detect(text, isAll)
	if !ok {
		d.start = append(d.start[:0], text...)
		w.withheld = len(text)
		return nil
	}
	d.start, d.isDone = nil, true
	w.withheld = 0
	w.lineStart = w.scanned
	w.setFraming(f)
	return text
}

// endStart decides the framing of a response that has ended within its first bytes.
func (w *Scanner) endStart() {
	if !w.detector.isDone && !w.compressed {
		w.feedText(w.readStart(nil, true))
	}
}

// hasOnlySpace reports whether the response so far is white space.
func (w *Scanner) hasOnlySpace() bool {
	return !w.detector.isDone && len(w.detector.start) == 0 && w.scanned > 0
}

// firstLine returns the first line of a piece of a stream, and the line's length including its end.
// A line ends with LF, and with endsAtCR also with CR or CRLF. If the line does not end within the
// piece, length equals len(line).
func firstLine(b []byte, endsAtCR bool) (line []byte, length int) {
	var end int
	if endsAtCR {
		end = bytes.IndexAny(b, "\r\n")
	} else {
		end = bytes.IndexByte(b, '\n')
	}
	switch {
	case end < 0:
		return b, len(b)
	case b[end] == '\r' && end+1 < len(b) && b[end+1] == '\n':
		return b[:end], end + 2
	}
	return b[:end], end + 1
}

// endsLinesAtCR reports whether a CR ends a line of this piece. It does only in server-sent events.
// Most pieces have no CR, and the search for LF alone is much faster.
func (w *Scanner) endsLinesAtCR(b []byte) bool {
	return !w.jsonLines && bytes.IndexByte(b, '\r') >= 0
}

// endsEvent reports whether the data line that the walker has just read is its event's last one.
// An event ends as soon as its JSON is complete, since some servers leave out the empty line.
func (w *Scanner) endsEvent(walker *jsonwalk.Walker) bool {
	return w.jsonLines || walker.IsWhole() || walker.IsMalformed()
}

// feedLines splits a piece of a stream into lines.
func (w *Scanner) feedLines(b []byte) {
	if w.afterCR && len(b) > 0 {
		w.afterCR = false
		if b[0] == '\n' {
			w.skipLineFeed()
			b = b[1:]
		}
	}
	endsAtCR := w.endsLinesAtCR(b)
	for len(b) > 0 {
		line, length := firstLine(b, endsAtCR)
		w.advance(length)
		if length == len(line) {
			w.bufferLine(line)
			return
		}
		w.afterCR = length == len(b) && b[length-1] == '\r'
		w.endLine(line)
		b = b[length:]
	}
}

// advance counts bytes of the current line.
func (w *Scanner) advance(n int) {
	w.withheld += n
	w.scanned += int64(n)
}

// skipLineFeed skips the second half of a CRLF that was split between two pieces. The byte is
// withheld or hidden together with its line.
func (w *Scanner) skipLineFeed() {
	if w.withheld > 0 {
		w.withheld++
	}
	w.filter.extend(w.scanned, w.scanned+1)
	w.scanned++
	w.lineStart = w.scanned
}
