package listen

import (
	"bytes"
	"math"
	"strings"
)

// framing tracks request boundaries in an HTTP/1 byte stream to detect request smuggling. Handlers
// can't: net/http deletes a Content-Length that comes with a Transfer-Encoding (RFC 9112, section
// 6.1).
//
// It agrees with net/http on every request that net/http accepts. It is laxer about the others,
// which close the connection anyway. The zero value is ready for a new connection.
type framing struct {
	part messagePart
	// requests is how many have begun.
	requests int64
	// ambiguous is the number of the first request whose end is ambiguous, counted from 1, or 0 if
	// there is none. framing only records it. The listener closes the connection after that
	// request, and AmbiguousLength tells the handler to reject it.
	ambiguous int64

	// unread is how many bytes are left of a body, or of a chunk and its line end.
	unread uint64
	// lineSize is how many bytes of the current line have come, and lineStart is the first of them.
	lineSize  int
	lineStart byte

	header requestHeader
	chunk  chunkSize
}

type messagePart uint8

const (
	betweenRequests messagePart = iota
	requestLine
	headerLines
	bodyBytes
	chunkSizeLine
	chunkBytes
	trailerLines
	notHTTP1 // HTTP/2, until the connection ends
)

// scan follows the next bytes of the connection. It keeps no reference to them.
func (f *framing) scan(b []byte) {
	for len(b) > 0 && f.part != notHTTP1 {
		switch f.part {
		case betweenRequests:
			if b[0] == '\r' || b[0] == '\n' { // net/http skips line ends after a POST
				b = b[1:]
				continue
			}
			f.requests++
			f.part, f.header = requestLine, requestHeader{}
		case bodyBytes, chunkBytes:
			n := min(uint64(len(b)), f.unread)
			b, f.unread = b[n:], f.unread-n
			if f.unread == 0 {
				f.endData()
			}
		default:
			b = f.scanLine(b)
		}
	}
}

// scanLine consumes bytes up to the end of the current line and returns the rest.
func (f *framing) scanLine(b []byte) []byte {
	piece, rest, complete := bytes.Cut(b, []byte("\n"))
	if len(piece) > 0 {
		starts := f.lineSize == 0
		if starts {
			f.lineStart = piece[0]
		}
		f.lineSize += len(piece)
		switch f.part {
		case requestLine:
			f.header.scanRequestLine(piece)
		case headerLines:
			f.header.scan(piece, starts)
		case chunkSizeLine:
			f.chunk.scan(piece)
		}
	}
	if complete {
		f.endLine()
	}
	return rest
}

func (f *framing) endLine() {
	blank := f.lineSize == 0 || f.lineSize == 1 && f.lineStart == '\r'
	f.lineSize = 0
	switch f.part {
	case requestLine:
		f.part = headerLines
		if f.header.version == version20 {
			f.part = notHTTP1
		}
	case headerLines:
		if blank {
			f.endHeader()
		}
	case chunkSizeLine:
		f.part, f.unread = chunkBytes, f.chunk.size+uint64(len("\r\n"))
		if f.chunk.size == 0 {
			f.part = trailerLines
		}
		f.chunk = chunkSize{}
	case trailerLines:
		if blank {
			f.part = betweenRequests
		}
	}
}

// endHeader decides how the body is framed, as net/http does: HTTP/1.0 has no transfer codings, and
// in HTTP/1.1 they override a length.
func (f *framing) endHeader() {
	h := &f.header
	old := h.version == version10
	if h.hasCoding && (h.hasLength || old) && f.ambiguous == 0 {
		f.ambiguous = f.requests
	}
	switch {
	case h.hasCoding && !old:
		f.part = chunkSizeLine
	case h.length > 0:
		f.part, f.unread = bodyBytes, h.length
	default:
		f.part = betweenRequests
	}
}

// endData advances past a body or a chunk.
func (f *framing) endData() {
	if f.part == bodyBytes {
		f.part = betweenRequests
	} else {
		f.part = chunkSizeLine
	}
}

// Versions as the last eight bytes of a request line.
const (
	version10 = 'H'<<56 | 'T'<<48 | 'T'<<40 | 'P'<<32 | '/'<<24 | '1'<<16 | '.'<<8 | '0'
	version20 = 'H'<<56 | 'T'<<48 | 'T'<<40 | 'P'<<32 | '/'<<24 | '2'<<16 | '.'<<8 | '0'
)

// Names of the headers that frame a body, in lower case, with their colon.
const (
	lengthName = "content-length:"
	codingName = "transfer-encoding:"
)

// requestHeader collects the framing headers of one request.
type requestHeader struct {
	version              uint64 // see version10
	length               uint64 // in bytes; valid if net/http accepts the request
	hasLength, hasCoding bool
	// name is the header that the current line may be, "" for any other, and matched
	// how many bytes of it have come.
	name    string
	matched int
}

// scanRequestLine keeps the last eight bytes of the line.
func (h *requestHeader) scanRequestLine(piece []byte) {
	for _, c := range piece[max(0, len(piece)-9):] { // one may be the carriage return
		if c != '\r' {
			h.version = h.version<<8 | uint64(c)
		}
	}
}

// scan follows a piece of a header line. A line that begins with a space or a tab
// continues the value of the one before.
func (h *requestHeader) scan(piece []byte, starts bool) {
	if starts && piece[0] != ' ' && piece[0] != '\t' {
		h.name, h.matched = "", 0
		switch piece[0] {
		case 'c', 'C':
			h.name = lengthName
		case 't', 'T':
			h.name = codingName
		}
	}
	for h.matched < len(h.name) {
		if len(piece) == 0 {
			return
		}
		if lower(piece[0]) != h.name[h.matched] {
			h.name = ""
			return
		}
		piece = piece[1:]
		if h.matched++; h.matched == len(h.name) {
			h.begin()
		}
	}
	if h.name == lengthName {
		h.scanLength(piece)
	}
}

// begin notes a header whose name is complete.
func (h *requestHeader) begin() {
	if h.name == codingName {
		h.hasCoding = true
	} else {
		h.hasLength, h.length = true, 0
	}
}

// scanLength reads digits. Anything but white space around them is rejected by net/http, and so is
// a number beyond 63 bits.
func (h *requestHeader) scanLength(piece []byte) {
	for _, c := range piece {
		if c >= '0' && c <= '9' && h.length <= math.MaxInt64/10 {
			h.length = h.length*10 + uint64(c-'0')
		}
	}
}

func lower(c byte) byte {
	if c >= 'A' && c <= 'Z' {
		c += 'a' - 'A'
	}
	return c
}

// chunkSize is the number at the start of a chunk-size line. The extension after it says nothing
// about the framing.
type chunkSize struct {
	size  uint64 // in bytes
	ended bool
}

func (s *chunkSize) scan(piece []byte) {
	for _, c := range piece {
		digit := strings.IndexByte("0123456789abcdef", lower(c))
		if s.ended = s.ended || digit < 0; s.ended {
			return
		}
		if s.size < math.MaxInt64>>4 { // larger chunks could never be read to their end
			s.size = s.size<<4 | uint64(digit)
		}
	}
}
