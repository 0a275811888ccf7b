package kvtransfer

import (
	"bytes"
	"io"
	"net/http"
)

// Redact removes transfer parameters from a decode engine's answer, JSON or event stream, as it is
// read. They name internal hosts and blocks. A null, and every other byte, stays.
func Redact(resp *http.Response) {
	resp.Body = &redactor{ReadCloser: resp.Body}
	if resp.ContentLength >= 0 { // the length may change, but the transport still notices a cut
		resp.ContentLength, resp.TransferEncoding = -1, []string{"chunked"}
		resp.Header.Del("Content-Length")
	}
}

const (
	// paramsOpening is how the member begins, white space aside.
	paramsOpening = `"` + paramsField + `":{`
	// paramsDepth is the deepest object that has the member: a stream's events wrap a response in
	// one more. Anything deeper is the model's or the client's data.
	paramsDepth = 2
	// maxUndecided bounds the bytes that wait for the rest of paramsOpening.
	maxUndecided = 256
)

// redactor filters a body. It holds back only what may be the beginning of the member.
type redactor struct {
	io.ReadCloser
	out bytes.Buffer // filtered, and not read yet
	err error        // comes behind out

	depth             int
	inString, escaped bool

	undecided []byte // a comma or an opening brace, and what followed it
	matched   int    // bytes of paramsOpening in undecided
	dropDepth int    // of the object that is being dropped, 0 for none
	dropComma bool   // the dropped member was its object's first
}

func (r *redactor) Read(p []byte) (int, error) {
	for r.out.Len() == 0 && r.err == nil && len(p) > 0 {
		var n int
		n, r.err = r.ReadCloser.Read(p)
		for _, c := range p[:n] {
			r.filter(c)
		}
		if r.err != nil {
			r.flush()
		}
	}
	if r.out.Len() == 0 {
		return 0, r.err
	}
	return r.out.Read(p)
}

// TryRelease passes on the backend's method, which frees the request's body during a long answer.
func (r *redactor) TryRelease() bool {
	b, ok := r.ReadCloser.(interface{ TryRelease() bool })
	return ok && b.TryRelease()
}

func (r *redactor) filter(c byte) {
	outside := !r.inString
	r.track(c)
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

// track follows strings and nesting.
func (r *redactor) track(c byte) {
	switch {
	case c == '\n': // no JSON string has one, but a stream's comment may have a lone quote
		r.inString, r.escaped = false, false
	case r.escaped:
		r.escaped = false
	case r.inString:
		r.inString, r.escaped = c != '"', c == '\\'
	case c == '"':
		r.inString = true
	case c == '{' || c == '[':
		r.depth++
	case c == '}' || c == ']':
		r.depth = max(r.depth-1, 0)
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
