package kvtransfer

import (
	"bytes"
	"io"
	"net/http"
)

// Redact removes transfer parameters from a decode engine's response, JSON or event stream, as it
// is read. The parameters reveal internal hosts and blocks. A null, and every other byte, stays.
func Redact(resp *http.Response) {
	resp.Body = &redactor{ReadCloser: resp.Body}
	// The length may change, but the transport still notices truncation.
	if resp.ContentLength >= 0 {
		resp.ContentLength, resp.TransferEncoding = -1, []string{"chunked"}
		resp.Header.Del("Content-Length")
	}
}

const (
	// paramsOpening is how the field begins, white space aside.
	paramsOpening = `"` + paramsField + `":{`
	// paramsDepth is the deepest object that has the field: a stream's events wrap a response in
	// one more. Anything deeper is the model's or the client's data.
	paramsDepth = 2
	// maxUndecided bounds the bytes that wait for the rest of paramsOpening.
	maxUndecided = 256
)

// redactor filters a body. It holds back only what may be the beginning of the field.
type redactor struct {
	io.ReadCloser
	out bytes.Buffer // filtered, and not read yet
	err error        // is returned after out

	position

	undecided []byte // a comma or an opening brace, and what followed it
	matched   int    // bytes of paramsOpening in undecided
	dropDepth int    // of the object that is being dropped, 0 for none
	dropComma bool   // the dropped field was its object's first
}

func (r *redactor) Read(p []byte) (int, error) {
	for r.out.Len() == 0 && r.err == nil && len(p) > 0 {
		var n int
		n, r.err = r.ReadCloser.Read(p)
		passed := r.pass(p[:n])
		for rest := p[passed:n]; len(rest) > 0; {
			r.filter(rest[0])
			plain := rest[1 : 1+r.pass(rest[1:])]
			r.out.Write(plain)
			rest = rest[1+len(plain):]
		}
		if r.err != nil {
			r.flush()
		}
		if passed > 0 { // these stay where they are
			more, _ := r.out.Read(p[passed:])
			return passed + more, nil
		}
	}
	if r.out.Len() == 0 {
		return 0, r.err
	}
	return r.out.Read(p)
}

// TryRelease passes on the backend's method, which frees the request's body during a long response.
func (r *redactor) TryRelease() bool {
	b, ok := r.ReadCloser.(interface{ TryRelease() bool })
	return ok && b.TryRelease()
}

// pass skips the leading bytes of b that can't belong to the field, and returns their number. It
// stops at the last comma or opening brace before the field's name, or before the end of b.
func (r *redactor) pass(b []byte) int {
	if r.dropDepth > 0 || r.dropComma || len(r.undecided) > 0 {
		return 0
	}
	b, _, _ = bytes.Cut(b, []byte(paramsField))
	if last := bytes.LastIndexAny(b, ",{"); last >= 0 {
		b = b[:last]
	}
	r.position = r.behind(b)
	return len(b)
}

func (r *redactor) filter(c byte) {
	outside := r.state == betweenStrings
	r.position = r.behind([]byte{c})
	space := outside && c <= ' '
	switch {
	case r.dropDepth > 0:
		if r.depth < r.dropDepth {
			r.dropDepth = 0
		}
	case r.dropComma && (space || c == ','):
		r.dropComma = space
	case len(r.undecided) > 0 && space && len(r.undecided) < maxUndecided:
		r.undecided = append(r.undecided, c)
	case len(r.undecided) > 0 && c == paramsOpening[r.matched]:
		r.undecided = append(r.undecided, c)
		if r.matched++; r.matched == len(paramsOpening) {
			r.beginDrop()
		}
	case outside && (c == ',' || c == '{') && r.depth > 0 && r.depth <= paramsDepth:
		r.flush()
		r.undecided = append(r.undecided, c)
	default:
		r.flush()
		r.out.WriteByte(c)
	}
}

func (r *redactor) beginDrop() {
	if r.dropComma = r.undecided[0] == '{'; r.dropComma {
		r.out.WriteByte('{')
	}
	r.undecided, r.matched, r.dropDepth = r.undecided[:0], 0, r.depth
}

func (r *redactor) flush() {
	r.out.Write(r.undecided)
	r.undecided, r.matched, r.dropComma = r.undecided[:0], 0, false
}

// position follows the strings and the nesting of a JSON text. A jsonwalk.Walker can't replace it:
// the walker reports a value only at its end, when the field's name has already been sent, and it
// stops at the lines of an event stream that are not JSON.
type position struct {
	depth int
	state uint64
}

// The states of a position. Each is also where its 16 bits lie in an entry of steps.
const (
	betweenStrings = 16 * iota
	inString
	inEscape
)

// behind returns the position after more bytes. It has no branch, since those could not be
// predicted in dense JSON. Brackets that close nothing are ignored.
func (p position) behind(b []byte) position {
	state, depth, least := p.state, p.depth, 0
	for _, c := range b {
		state = steps[c] >> (state & 63)
		depth += int(int8(state >> 8))
		least = min(least, depth)
	}
	return position{depth: depth - least, state: state & 63}
}

// steps is nextState as a table: for each state a byte with the next one, and a byte with the
// change of depth.
var steps = func() (table [256]uint64) {
	for c := range table {
		for _, state := range []uint64{betweenStrings, inString, inEscape} {
			next, deeper := nextState(state, byte(c))
			table[c] |= (next | uint64(uint8(deeper))<<8) << state
		}
	}
	return table
}()

func nextState(state uint64, c byte) (next uint64, deeper int8) {
	switch {
	// No JSON string has a line feed, but a stream's comment may have a lone quote.
	case c == '\n', state == inString && c == '"':
		return betweenStrings, 0
	case state == inString && c == '\\':
		return inEscape, 0
	case state != betweenStrings, c == '"':
		return inString, 0
	case c == '{' || c == '[':
		return betweenStrings, 1
	case c == '}' || c == ']':
		return betweenStrings, -1
	}
	return betweenStrings, 0
}
