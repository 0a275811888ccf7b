// Package form finds fields in a multipart form without copying it.
package form

import (
	"bytes"
	"mime"
	"regexp"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// MaxPartHeader bounds the header of one part, in bytes; what exceeds it ends the reading.
const MaxPartHeader = 8 << 10

// Fields finds the values of the fields of a name in a multipart/form-data body:
// where they begin and end. The body is read once and nothing of it is copied; what
// is no well-formed form is read as far as it is. clear is whether every parser reads
// the same fields.
func Fields(body []byte, boundary, name string) (values [][2]int, clear bool) {
	clear = Each(body, boundary, func(field string, start, end int) {
		if field == name {
			values = append(values, [2]int{start, end})
		}
	})
	return values, clear
}

// Each is Fields for the fields of all names, which it passes to visit in order.
func Each(body []byte, boundary string, visit func(name string, start, end int)) (clear bool) {
	delimiter := []byte("\r\n--" + boundary)
	at, last := afterDelimiter(body, delimiter, -len("\r\n"))
	clear = at >= 0
	if at < 0 { // what stands before the first part means nothing
		_, at, last = nextDelimiter(body, delimiter, 0)
	}
	for !last && at >= 0 {
		head, start := partHeader(body, at)
		if start < 0 {
			return false
		}
		var end int
		// The line break that ends the header may be the one that begins the delimiter.
		if end, at, last = nextDelimiter(body, delimiter, start-len("\r\n")); at < 0 {
			return false
		}
		clear = clear && plainHeader(head)
		visit(fieldName(head), start, max(start, end))
	}
	return clear && last
}

// A part's header as clients write it. Parsers agree on a field's name while it is there
// once, and has neither escapes nor an encoding.
var plainDisposition = regexp.MustCompile(`(?i)^content-disposition: *form-data *; *name=("[^"\\\r\n]*"|[\w.-]+)( *; *filename=("[^"\\\r\n]*"|[\w.-]+))?( *; *filename\*=[\w.%'-]+)? *$`)

// plainHeader reports whether a part's header has one plain Content-Disposition, and no line that
// may be read as part of another one.
func plainHeader(head []byte) bool {
	dispositions := 0
	for line := range bytes.SplitSeq(head, []byte("\r\n")) {
		name, _, _ := bytes.Cut(line, []byte(":"))
		switch {
		case plainDisposition.Match(line):
			dispositions++
		case !httpguts.ValidHeaderFieldName(string(name)), bytes.ContainsAny(line, "\r\n"), strings.EqualFold(string(name), "Content-Disposition"):
			return false
		}
	}
	return dispositions == 1
}

// nextDelimiter finds the next delimiter from a place on: where it stands, where what
// follows it begins, and whether it is the last. A negative next says that there is
// none.
func nextDelimiter(body, delimiter []byte, from int) (at, next int, last bool) {
	for {
		i := bytes.Index(body[from:], delimiter)
		if i < 0 {
			return -1, -1, false
		}
		at = from + i
		if next, last = afterDelimiter(body, delimiter, at); next >= 0 {
			return at, next, last
		}
		from = at + 1
	}
}

// afterDelimiter is where what follows the delimiter at a place begins, negative
// where there is none: a longer text begins like it. The first one lacks the line
// break at its front, which then stands before the body, at -2.
func afterDelimiter(body, delimiter []byte, at int) (next int, last bool) {
	if at < 0 {
		delimiter, at = delimiter[-at:], 0
	}
	rest, ok := bytes.CutPrefix(body[at:], delimiter)
	if !ok {
		return -1, false
	}
	if bytes.HasPrefix(rest, []byte("--")) {
		return at + len(delimiter), true
	}
	padding := len(rest) - len(bytes.TrimLeft(rest, " \t"))
	if !bytes.HasPrefix(rest[padding:], []byte("\r\n")) {
		return -1, false
	}
	return at + len(delimiter) + padding + len("\r\n"), false
}

// partHeader is the header of the part that begins at a place, and where its value
// does, negative where it has none.
func partHeader(body []byte, at int) (head []byte, value int) {
	if bytes.HasPrefix(body[at:], []byte("\r\n")) {
		return nil, at + len("\r\n")
	}
	i := bytes.Index(body[at:min(len(body), at+MaxPartHeader)], []byte("\r\n\r\n"))
	if i < 0 {
		return nil, -1
	}
	return body[at : at+i], at + i + len("\r\n\r\n")
}

// fieldName is the name of a part's field, "" where it has none.
func fieldName(head []byte) string {
	for line := range bytes.SplitSeq(head, []byte("\r\n")) {
		name, value, ok := bytes.Cut(line, []byte(":"))
		if !ok || !strings.EqualFold(string(name), "Content-Disposition") {
			continue
		}
		if _, params, err := mime.ParseMediaType(string(bytes.TrimSpace(value))); err == nil {
			return params["name"]
		}
	}
	return ""
}
