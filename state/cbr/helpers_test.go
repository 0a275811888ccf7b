package cbr

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
)

// cbrOf encodes a body that must be valid.
func cbrOf(t testing.TB, ep Endpoint, body string) string {
	t.Helper()
	cbr, _ := encoded(t, ep, body, nil)
	return cbr
}

func encoded(t testing.TB, ep Endpoint, body string, rules *Rules) (string, Request) {
	t.Helper()
	var out bytes.Buffer
	resolve := func(model string) (string, *Rules, error) { return model, rules, nil }
	req, err := New().Encode(ep, []byte(body), resolve, &out)
	if err != nil {
		t.Fatalf("%s: %v\n%.300s", ep, err, body)
	}
	if req.Bytes != int64(out.Len()) {
		t.Fatalf("Bytes is %d, but %d were written", req.Bytes, out.Len())
	}
	return out.String(), req
}

// faultOf encodes a body that must be invalid, and returns the error.
func faultOf(t testing.TB, ep Endpoint, body string) *Error {
	t.Helper()
	var out bytes.Buffer
	_, err := New().Encode(ep, []byte(body), nil, &out)
	var fault *Error
	if !errors.As(err, &fault) {
		t.Fatalf("got %v, want an *Error\n%.300s", err, body)
	}
	if out.Len() > 0 {
		t.Fatalf("%d bytes were written before the fault", out.Len())
	}
	return fault
}

func wantSame(t *testing.T, ep Endpoint, a, b string) {
	t.Helper()
	if x, y := cbrOf(t, ep, a), cbrOf(t, ep, b); x != y {
		t.Errorf("%s: differ, but mean the same:\n%s\n%s\n%q\n%q", ep, a, b, x, y)
	}
}

func wantDifferent(t *testing.T, ep Endpoint, a, b string) {
	t.Helper()
	if x := cbrOf(t, ep, a); x == cbrOf(t, ep, b) {
		t.Errorf("%s: same, but do not mean the same:\n%s\n%s\n%q", ep, a, b, x)
	}
}

// promptOf returns a CBR without the digest of unknown fields. That is the part that a longer
// conversation repeats.
func promptOf(cbr string) string {
	if at := len(cbr) - digestSize; at >= 0 && cbr[at] == tagDigest && cbr[at+1] == byte(digestUnknown) {
		return cbr[:at]
	}
	return cbr
}

// chatWith is a chat with the given additional top-level fields.
func chatWith(fields string) string {
	return `{"model":"m","messages":[{"role":"user","content":"hi"}]` + fields + `}`
}

// withMessages is a chat of the given messages.
func withMessages(messages string) string { return `{"model":"m","messages":[` + messages + `]}` }

// userSays returns a user message with the given content.
func userSays(content string) string { return `{"role":"user","content":` + content + `}` }

// decode turns a CBR back into unambiguous text, and fails on bytes that don't follow the grammar.
// Because it inverts the encoding, the framing can never give two different requests the same CBR.
func decode(cbr []byte) (string, error) {
	if len(cbr) < 2 || cbr[0] != formatVersion {
		return "", errors.New("no header")
	}
	d := decoder{rest: cbr[2:]}
	fmt.Fprintf(&d.out, "%c", cbr[1])
	for len(d.rest) > 0 && d.rest[0] != tagPrompt && d.rest[0] != tagDigest {
		d.field()
	}
	if len(d.rest) > 0 && d.rest[0] == tagDigest { // there is no prompt
		d.value()
	}
	if len(d.rest) > 0 {
		d.rest = d.rest[1:]
		d.out.WriteString(" prompt")
		for len(d.rest) > 0 && d.err == nil {
			if d.rest[0] < tagFirst { // tools after the system prompt
				d.field()
			} else {
				d.value()
			}
		}
	}
	return d.out.String(), d.err
}

type decoder struct {
	rest []byte
	out  bytes.Buffer
	err  error
}

func (d *decoder) text() string {
	n := 0
	for n < len(d.rest) && d.rest[n] < tagFirst {
		n++
	}
	text := string(d.rest[:n])
	d.rest = d.rest[n:]
	return text
}

func (d *decoder) field() {
	fmt.Fprintf(&d.out, " %q:", d.text())
	d.value()
}

func (d *decoder) end() {
	if len(d.rest) == 0 || d.rest[0] != tagEnd {
		d.err, d.rest = errors.New("an end is missing"), nil
		return
	}
	d.rest = d.rest[1:]
}

func (d *decoder) value() {
	if len(d.rest) == 0 {
		d.err = errors.New("a value is missing")
		return
	}
	tag := d.rest[0]
	d.rest = d.rest[1:]
	switch tag {
	case tagString, tagNumber, tagDigest:
		fmt.Fprintf(&d.out, " %X%q", tag&0xF, d.text())
		d.end()
	case tagTrue, tagFalse, tagNull:
		fmt.Fprintf(&d.out, " %X", tag&0xF)
	case tagArray:
		d.out.WriteString(" [")
		for len(d.rest) > 0 && d.rest[0] != tagEnd {
			d.value()
		}
		d.end()
		d.out.WriteString(" ]")
	case tagObject:
		d.out.WriteString(" {")
		for len(d.rest) > 0 && d.rest[0] != tagEnd {
			d.field()
		}
		d.end()
		d.out.WriteString(" }")
	default:
		d.err, d.rest = fmt.Errorf("0x%X opens no value", tag), nil
	}
}
