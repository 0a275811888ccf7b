package jinja

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"

	"github.com/go-json-experiment/json/jsontext"
)

// MaxDepth is how deep values of a JSON text may be nested.
const MaxDepth = 256

// ReadJSON reads a JSON text as Python does: fields keep their order, a duplicate keeps its first
// position and last value, and integers stay integers.
func ReadJSON(data []byte) (Value, error) { return ReadNestedJSON(data, 0) }

// reader reads one JSON text at a time. Its decoder reads a bytes.Buffer without copying it.
type reader struct {
	decoder  jsontext.Decoder
	text     bytes.Buffer
	unquoted []byte
}

// readers keep their buffers between the many short texts of one request.
var readers = sync.Pool{New: func() any { return new(reader) }}

// maxPooledString keeps one huge string from pinning its buffer, in bytes.
const maxPooledString = 1 << 20

// ReadNestedJSON is ReadJSON for a value at the given depth within another.
func ReadNestedJSON(data []byte, depth int) (Value, error) {
	r := readers.Get().(*reader)
	r.reset(data)
	defer readers.Put(r)
	defer r.reset(nil)
	v, err := r.value(depth)
	if err != nil {
		return nil, err
	}
	if _, err := r.decoder.ReadToken(); !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("more than one JSON value")
	}
	return v, nil
}

func (r *reader) reset(data []byte) {
	r.text = *bytes.NewBuffer(data)
	r.decoder.Reset(&r.text, jsontext.AllowDuplicateNames(true))
	if cap(r.unquoted) > maxPooledString {
		r.unquoted = nil
	}
}

func (r *reader) value(depth int) (Value, error) {
	if depth > MaxDepth {
		return nil, fmt.Errorf("JSON nested more than %d deep", MaxDepth)
	}
	if r.decoder.PeekKind() == '"' {
		return r.string()
	}
	t, err := r.decoder.ReadToken()
	if err != nil {
		return nil, err
	}
	switch t.Kind() {
	case 'n':
		return nil, nil
	case 't', 'f':
		return t.Bool(), nil
	case '0':
		return readNumber(t.String())
	case '[':
		return r.list(depth)
	default:
		return r.dict(depth)
	}
}

// commonStrings occur in almost every message. Shared, they cost no allocation, and the garbage
// collector has less to follow.
var commonStrings = func() map[string]Value {
	common := map[string]Value{}
	for s := range strings.FieldsSeq("role content system user assistant tool tool_calls tool_call_id id type function name arguments text") {
		common[s] = s
	}
	return common
}()

// string reads a string, or the name of a field.
func (r *reader) string() (Value, error) {
	quoted, err := r.decoder.ReadValue()
	if err != nil {
		return nil, err
	}
	text := quoted[1 : len(quoted)-1]
	if bytes.IndexByte(text, '\\') >= 0 {
		if r.unquoted, err = jsontext.AppendUnquote(r.unquoted[:0], quoted); err != nil {
			return nil, err
		}
		return string(r.unquoted), nil
	}
	if common, ok := commonStrings[string(text)]; ok {
		return common, nil
	}
	return string(text), nil
}

func (r *reader) list(depth int) (Value, error) {
	l := NewList()
	for r.decoder.PeekKind() != ']' {
		v, err := r.value(depth + 1)
		if err != nil {
			return nil, err
		}
		l.Items = append(l.Items, v)
	}
	_, err := r.decoder.ReadToken()
	return l, err
}

func (r *reader) dict(depth int) (Value, error) {
	dict := NewDict()
	for r.decoder.PeekKind() != '}' {
		name, err := r.string() // the decoder accepts only a string here
		if err != nil {
			return nil, err
		}
		v, err := r.value(depth + 1)
		if err != nil {
			return nil, err
		}
		dict.Set(name.(string), v)
	}
	_, err := r.decoder.ReadToken()
	return dict, err
}

// maxDigits is the length of the longest integer that Python reads.
const maxDigits = 4300

func readNumber(s string) (Value, error) {
	if strings.ContainsAny(s, ".eE") {
		f, _ := strconv.ParseFloat(s, 64) // out of range is infinite, as in Python
		return f, nil
	}
	n, err := strconv.ParseInt(s, 10, 64)
	switch {
	case err == nil:
		return n, nil
	case len(s) > maxDigits:
		return nil, fmt.Errorf("integer of %d digits, want at most %d", len(s), maxDigits)
	}
	return BigInt(s), nil
}
