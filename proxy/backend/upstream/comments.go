package upstream

import (
	"bytes"
	"net/http"
	"strings"

	"kvca/internal/headers"
)

// commentFilter distinguishes the comments of an event stream from its events. An engine's API
// server sends comments by a timer, so they say nothing about its scheduler. The zero value treats
// all bytes as data.
type commentFilter uint8

// The states say where the bytes so far have ended.
const (
	noEventStream commentFilter = iota
	atLineStart
	inComment
	inData
)

func newCommentFilter(h http.Header) commentFilter {
	if strings.HasPrefix(headers.First(h, "Content-Type"), "text/event-stream") && headers.First(h, "Content-Encoding") == "" {
		return atLineStart
	}
	return noEventStream
}

// hasData scans the next bytes of a response, and reports whether they are more than comments and
// empty lines.
func (f *commentFilter) hasData(b []byte) (found bool) {
	if *f == noEventStream {
		return len(b) > 0
	}
	for len(b) > 0 {
		if *f == atLineStart {
			*f = kindOfLine(b[0])
		}
		found = found || *f == inData
		if found && b[len(b)-1] == '\n' { // as for nearly every token
			*f = atLineStart
			break
		}
		end := bytes.IndexAny(b, "\r\n")
		if end < 0 {
			break
		}
		b, *f = b[end+1:], atLineStart
	}
	return found
}

// kindOfLine counts an empty line as a comment.
func kindOfLine(first byte) commentFilter {
	if first == ':' || first == '\r' || first == '\n' {
		return inComment
	}
	return inData
}
